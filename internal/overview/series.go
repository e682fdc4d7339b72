package overview

import (
	"fmt"
	"time"

	"rfs/internal/cli"
	"rfs/raftmeta/attr"
)

// A Series is one figure of the history, for each period.
type Series struct {
	Name   string
	Values []float64
	Format func(float64) string
}

// Series returns the rates and the latency of the history.
func (o *Overview) Series() []Series {
	of := func(name string, format func(float64) string, value func(attr.Period) float64) Series {
		s := Series{Name: name, Format: format}
		for _, p := range o.History {
			s.Values = append(s.Values, value(p))
		}
		return s
	}
	seconds := attr.PeriodTime.Seconds()
	return []Series{
		of("read", ByteRate, func(p attr.Period) float64 { return p.Read / seconds }),
		of("written", ByteRate, func(p attr.Period) float64 { return p.Written / seconds }),
		of("requests", func(v float64) string { return fmt.Sprintf("%.0f/s", v) }, func(p attr.Period) float64 { return p.Calls / seconds }),
		of("mean latency", latency, func(p attr.Period) float64 { return p.Seconds / max(p.Calls, 1) }),
	}
}

// Last returns the newest value as text.
func (s Series) Last() string {
	if len(s.Values) == 0 {
		return "-"
	}
	return s.Format(s.Values[len(s.Values)-1])
}

// Peak returns the highest value.
func (s Series) Peak() (top float64) {
	for _, v := range s.Values {
		top = max(top, v)
	}
	return top
}

// ByteRate prints bytes a second.
func ByteRate(v float64) string { return cli.Bytes(int64(v)) + "/s" }

func latency(seconds float64) string {
	switch d := time.Duration(seconds * float64(time.Second)); {
	case d < time.Millisecond:
		return fmt.Sprintf("%d us", d.Microseconds())
	case d < time.Second:
		return fmt.Sprintf("%.1f ms", seconds*1000)
	}
	return fmt.Sprintf("%.1f s", seconds)
}
