package config

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"rfs/internal/base/when"
)

// unitError is the error for text that is not a number with a unit.
type unitError struct{ what, text, like string }

func (e *unitError) Error() string {
	return fmt.Sprintf("%s %q: want a string of a number and a unit, like %s", e.what, e.text, e.like)
}

// Size is a number of bytes that is written with a unit: "64MiB", "1.5TB", "0". A single letter means the binary
// unit, as in dd and du: "10G" is "10GiB".
type Size struct{ Bytes int64 }

var units = []struct {
	name  string
	bytes int64
}{
	{"PiB", 1 << 50}, {"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10},
	{"PB", 1e15}, {"TB", 1e12}, {"GB", 1e9}, {"MB", 1e6}, {"kB", 1e3}, {"B", 1},
}

// ParseSize is the inverse of Size.String. It also accepts units in lower case, and without their B.
func ParseSize(s string) (Size, error) {
	text := strings.TrimSpace(s)
	if text == "0" {
		return Size{}, nil
	}
	i := strings.LastIndexAny(text, "0123456789.") + 1
	n, unit := text[:i], strings.ToLower(strings.TrimSpace(text[i:]))
	if len(unit) == 1 && unit != "b" || len(unit) == 2 && unit[1] == 'i' {
		unit = unit[:1] + "ib"
	}
	for _, u := range units {
		if unit != strings.ToLower(u.name) {
			continue
		}
		if v, err := strconv.ParseInt(n, 10, 64); err == nil && v >= 0 && v <= (1<<63-1)/u.bytes {
			return Size{v * u.bytes}, nil
		}
		if v, err := strconv.ParseFloat(n, 64); err == nil && v >= 0 && v*float64(u.bytes) < 1<<62 {
			return Size{int64(v * float64(u.bytes))}, nil
		}
	}
	return Size{}, &unitError{"size", s, `"64MiB" or "1.5TB"`}
}

func (s Size) String() string {
	if s.Bytes == 0 {
		return "0"
	}
	i := 0
	for s.Bytes%units[i].bytes != 0 { // the last unit is a byte
		i++
	}
	return strconv.FormatInt(s.Bytes/units[i].bytes, 10) + units[i].name
}

func (s Size) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

func (s *Size) UnmarshalText(b []byte) (err error) {
	*s, err = ParseSize(string(b))
	return err
}

// Duration is a time that is written with a unit: "6s", "100ms", "1m30s", "1min", "2 days".
type Duration struct{ time.Duration }

// Seconds returns n seconds.
func Seconds(n int) Duration { return Duration{time.Duration(n) * time.Second} }

// ParseDuration is when.ParseDuration with the error of a configuration file.
func ParseDuration(s string) (Duration, error) {
	d, err := when.ParseDuration(s)
	if err != nil {
		return Duration{}, &unitError{"duration", s, `"6s", "100ms" or "1min"`}
	}
	return Duration{d}, nil
}

func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

func (d *Duration) UnmarshalText(b []byte) (err error) {
	*d, err = ParseDuration(string(b))
	return err
}
