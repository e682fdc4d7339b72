package overview

import (
	"fmt"
	"math"
	"strconv"
	"time"

	"rfs/internal/cli"
	"rfs/raftmeta/attr"
)

// A Series is the history of one quantity, with a value for each period.
type Series struct {
	Name   string
	Values []float64
	Now    float64 // from the rates of the jobs, which are newer than the last period
	Format func(float64) string
}

// Series returns the rates and the latency of the history.
func (o *Overview) Series() []Series {
	seconds := attr.PeriodTime.Seconds()
	now := attr.Period{Calls: o.Now.Calls * seconds, Read: o.Now.Read * seconds, Written: o.Now.Written * seconds, Seconds: o.Now.Load * seconds}
	of := func(name string, format func(float64) string, value func(attr.Period) float64) Series {
		s := Series{Name: name, Format: format, Now: value(now)}
		for _, p := range o.History {
			s.Values = append(s.Values, value(p))
		}
		return s
	}
	return []Series{
		of("read", ByteRate, func(p attr.Period) float64 { return p.Read / seconds }),
		of("written", ByteRate, func(p attr.Period) float64 { return p.Written / seconds }),
		of("requests", CallRate, func(p attr.Period) float64 { return p.Calls / seconds }),
		of("mean latency", latency, func(p attr.Period) float64 { return p.Seconds / max(p.Calls, 1) }),
	}
}

// Peak returns the highest value.
func (s Series) Peak() (top float64) {
	for _, v := range s.Values {
		top = max(top, v)
	}
	return top
}

// ByteRate formats a rate in bytes per second.
func ByteRate(v float64) string { return cli.Bytes(int64(v)) + "/s" }

// CallRate formats a rate in requests per second.
func CallRate(v float64) string { return count(uint64(math.Round(v))) + "/s" }

// count formats a number, with thousands separators if it has more than four digits.
func count(n uint64) string {
	s := strconv.FormatUint(n, 10)
	for i := len(s) - 3; i > 0 && n >= 10_000; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

func latency(seconds float64) string {
	switch d := time.Duration(seconds * float64(time.Second)); {
	case d < time.Millisecond:
		return fmt.Sprintf("%d us", d.Microseconds())
	case d < time.Second:
		return fmt.Sprintf("%.1f ms", seconds*1000)
	}
	return fmt.Sprintf("%.1f s", seconds)
}
