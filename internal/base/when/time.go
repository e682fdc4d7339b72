package when

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// layouts are the forms of a time with its date. Seconds may have a fraction in each.
var layouts = func() []string {
	all := []string{time.DateOnly, time.UnixDate, time.RFC1123Z, time.RFC1123,
		"2006-01-02T150405Z07:00", "2006/01/02 15:04:05"}
	for _, clock := range []string{"T15:04:05", " 15:04:05", "T15:04", " 15:04"} {
		for _, zone := range []string{"", "Z07:00", "Z0700", " Z07:00", " Z0700", " MST"} {
			all = append(all, time.DateOnly+clock+zone)
		}
	}
	return all
}()

// days has the distance of each named day from today.
var days = map[string]int{"yesterday": -1, "today": 0, "tomorrow": 1}

var errTime = errors.New(`want a time like 14:00, yesterday or "2027-03-02 14:00", or how long it is ago, like 2h or 3d`)

// ParseTime parses a time in the time zone of now. A duration means that long ago, and a time of day means its most
// recent occurrence. A date alone and "today" mean the beginning of that day. "yesterday" alone means 24 hours ago, as
// in date(1).
func ParseTime(text string, now time.Time) (time.Time, error) {
	text = strings.Join(strings.Fields(text), " ")
	if t, err := withDay(text, now); !errors.Is(err, errTime) {
		return t, err
	}
	if t, err := timeOfDay(text, now); err == nil && t.After(now) {
		return timeOfDay(text, now.AddDate(0, 0, -1))
	} else if err == nil {
		return t, nil
	}
	d, err := ParseDuration(strings.TrimSuffix(text, " ago"))
	if errors.Is(err, errDuration) || text == "0" { // a bare number might be an hour
		err = errTime
	}
	return now.Add(-d), err
}

// withDay parses the formats that specify a day.
func withDay(text string, now time.Time) (time.Time, error) {
	word, clock, hasClock := strings.Cut(strings.ToLower(text), " ")
	switch distance, isDay := days[word]; {
	case isDay && hasClock:
		return timeOfDay(clock, now.AddDate(0, 0, distance))
	case word == "today":
		return timeOfDay("0:00", now)
	case isDay, word == "now" && !hasClock:
		return now.Add(time.Duration(distance) * day), nil
	case strings.HasPrefix(text, "@"):
		if d, err := time.ParseDuration(text[1:] + "s"); err == nil {
			return time.Unix(0, int64(d)), nil
		}
	}
	for _, layout := range layouts {
		if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return t, checkZone(t, now.Location())
		}
	}
	return time.Time{}, errTime
}

// checkZone rejects a zone name other than the local one, UTC or GMT. Package time would silently treat it as UTC.
func checkZone(t time.Time, local *time.Location) error {
	if name, _ := t.Zone(); t.Location() != local && name != "" && name != "UTC" && name != "GMT" {
		return fmt.Errorf("%s is not the zone of this host: write its offset, like +02:00", name)
	}
	return nil
}

func timeOfDay(clock string, on time.Time) (time.Time, error) {
	for _, layout := range []string{time.TimeOnly, "15:04"} {
		if c, err := time.Parse(layout, clock); err == nil {
			return time.Date(on.Year(), on.Month(), on.Day(), c.Hour(), c.Minute(), c.Second(), c.Nanosecond(), on.Location()), nil
		}
	}
	return time.Time{}, errTime
}
