// Package when reads durations and times for all commands, mount options and configuration files. It reads every form
// that rfs prints, so that a time from one command's output can be given to the next.
//
//	a duration   90s   1h30m   "2 days"   3months   3-12:00:00
//	a time       14:00   yesterday   "2027-03-02 14:00:05"   2027-03-02T140005Z   @1803996005   "2h ago"   2h
//
// Flags take their values through Span, Since, Until and Moment.
package when

import (
	"errors"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const day = 24 * time.Hour

// units maps each unit name, in the singular, to its length. Months and years have fixed lengths, because a duration
// is not tied to a date.
var units = map[string]time.Duration{
	"ns": time.Nanosecond, "us": time.Microsecond, "µs": time.Microsecond, "μs": time.Microsecond,
	"ms": time.Millisecond, "msec": time.Millisecond,
	"s": time.Second, "sec": time.Second, "second": time.Second,
	"m": time.Minute, "min": time.Minute, "minute": time.Minute,
	"h": time.Hour, "hr": time.Hour, "hour": time.Hour,
	"d": day, "day": day,
	"w": 7 * day, "week": 7 * day,
	"mo": 30 * day, "month": 30 * day,
	"y": 365 * day, "yr": 365 * day, "year": 365 * day,
}

var (
	numberWithUnit = regexp.MustCompile(`^\s*(\d+(?:\.\d*)?|\.\d+)\s*([a-zA-Zµμ]+)`)
	slurmTime      = regexp.MustCompile(`^(\d+)-([01]?\d|2[0-3]):([0-5]\d):([0-5]\d)$`)

	errDuration = errors.New("want a number and a unit, like 90s, 10min, 12h, 3d, 2weeks or 3months")
	errCapitalM = errors.New("the unit M can mean two things: write min or months")
	errNegative = errors.New("want a time above 0")
	errTooLong  = errors.New("want at most 292 years")
)

// ParseDuration reads one or more numbers with units, and returns their sum. Only 0 needs no unit.
func ParseDuration(text string) (sum time.Duration, _ error) {
	text = slurmTime.ReplaceAllString(strings.TrimSpace(text), "${1}d${2}h${3}m${4}s")
	if d, err := time.ParseDuration(text); err == nil && d >= 0 {
		return d, nil
	}
	if strings.HasPrefix(text, "-") {
		return 0, errNegative
	}
	for more := true; more; more = text != "" {
		m := numberWithUnit.FindStringSubmatch(text)
		if m == nil {
			return 0, errDuration
		}
		d, err := product(m[1], m[2])
		if err != nil {
			return 0, err
		}
		if sum, text = sum+d, text[len(m[0]):]; sum < 0 {
			return 0, errTooLong
		}
	}
	return sum, nil
}

// product returns the duration of number times unit.
func product(number, unit string) (time.Duration, error) {
	if unit == "M" {
		return 0, errCapitalM
	}
	if unit = strings.ToLower(unit); len(unit) > 2 && units[unit] == 0 {
		unit = strings.TrimSuffix(unit, "s")
	}
	n, err := strconv.ParseFloat(number, 64)
	switch n *= float64(units[unit]); {
	case units[unit] == 0:
		return 0, errDuration
	case err != nil || n >= 1<<63:
		return 0, errTooLong
	}
	return time.Duration(math.Round(n)), nil
}
