package cli

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

// TimeHelp is the help text that explains the accepted time formats.
const TimeHelp = `Times can be written as "14:05", "yesterday 14:05", "2026-12-23 14:05", "2026-12-23T14:05:00Z", as kvctl prints them, or
relative to now: "10m", "1d", "10 minutes ago". A time without a date means the most recent such time, and a time without
a zone uses this machine's zone.`

// ParseTimeCandidates parses a time in the past, in any format that TimeHelp describes. It returns
// two times if the time of day occurred twice because clocks were set back, as at the end of
// daylight saving time.
func ParseTimeCandidates(text string, now time.Time) ([]time.Time, error) {
	text = strings.TrimSpace(text)
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return pastTimes(now, t)
	}
	if ago, ok := parseDuration(strings.TrimSuffix(text, "ago")); ok {
		return pastTimes(now, now.Add(-ago))
	}
	if m := zonedTime.FindStringSubmatch(text); m != nil {
		return readZoned(now, m[1], m[2])
	}
	clock, yesterday := strings.CutPrefix(text, "yesterday")
	if clock = strings.TrimSpace(clock); yesterday && clock == "" {
		return localTimes(now, now.AddDate(0, 0, -1))
	}
	for _, layout := range []string{"15:04", "15:04:05"} {
		t, err := time.Parse(layout, clock)
		if err != nil {
			continue
		}
		on := func(days int) time.Time {
			return time.Date(now.Year(), now.Month(), now.Day()+days, t.Hour(), t.Minute(), t.Second(), 0, time.UTC)
		}
		if yesterday {
			return localTimes(now, on(-1))
		}
		if found, err := localTimes(now, on(0)); err == nil {
			return found, nil
		}
		return localTimes(now, on(-1))
	}
	for _, layout := range []string{"2006-01-02 15:04", "2006-01-02 15:04:05", "2006-01-02T15:04", "2006-01-02T15:04:05", "2006-01-02"} {
		if t, err := time.Parse(layout, text); err == nil {
			return localTimes(now, t)
		}
	}
	return nil, fmt.Errorf("%q is not a valid time: write it like 14:05, \"yesterday 14:05\", \"2026-12-23 14:05\" or 10m", text)
}

var zonedTime = regexp.MustCompile(`^(\d{4}-\d\d-\d\d \d\d:\d\d(?::\d\d)?) *([A-Za-z]+|[+-]\d\d(?::?\d\d)?)$`)

// readZoned parses a date and time with a time zone, in the format that output.FormatTime prints.
// Zone abbreviations are ambiguous, so it accepts only UTC, this machine's own abbreviations, and
// numeric offsets.
func readZoned(now time.Time, clock, zone string) ([]time.Time, error) {
	if len(clock) == len("2006-01-02 15:04") {
		clock += ":00"
	}
	if zone = strings.ToUpper(zone); zone == "UTC" || zone == "GMT" || zone == "Z" {
		zone = "+00"
	}
	for _, layout := range []string{"-07", "-0700", "-07:00"} {
		if t, err := time.Parse(time.DateTime+layout, clock+zone); err == nil {
			return pastTimes(now, t)
		}
	}
	t, err := time.Parse(time.DateTime, clock)
	if err != nil {
		return nil, fmt.Errorf("%q is not a valid time", clock)
	}
	times, err := localTimes(now, t)
	if times = slices.DeleteFunc(times, func(t time.Time) bool { return !strings.EqualFold(t.Format("MST"), zone) }); err == nil && len(times) == 0 {
		err = fmt.Errorf("%s is not this machine's time zone at %s: give an offset instead, as in \"%[2]s +01:00\"", zone, clock)
	}
	return times, err
}

// pastTimes returns those of the given times that are not after now, or an error if all of them are
// in the future.
func pastTimes(now time.Time, all ...time.Time) ([]time.Time, error) {
	var found []time.Time
	for _, t := range all {
		if !t.After(now) {
			found = append(found, t.In(now.Location()))
		}
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("%s is in the future", output.FormatTime(all[0].In(now.Location())))
	}
	return found, nil
}

// localTimes returns the instants at which the time zone of now showed the given wall-clock time.
// There are two if clocks were set back. It returns an error if clocks skipped that time.
func localTimes(now, clock time.Time) ([]time.Time, error) {
	const shown = "2006-01-02 15:04:05"
	first := time.Date(clock.Year(), clock.Month(), clock.Day(), clock.Hour(), clock.Minute(), clock.Second(), 0, now.Location())
	var all []time.Time
	// Daylight saving time shifts clocks by an hour, or by half an hour on Lord Howe Island.
	for shift := -time.Hour; shift <= time.Hour; shift += 30 * time.Minute {
		if t := first.Add(shift); t.Format(shown) == clock.Format(shown) {
			all = append(all, t)
		}
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%s does not exist in this time zone: clocks were set forward", clock.Format(shown))
	}
	return pastTimes(now, all...)
}

// ErrAmbiguousTime means that a time matches more than one point in history.
var ErrAmbiguousTime = errors.New("that time is ambiguous")

// ParseTime parses a time that must be unambiguous. Empty text gives the zero time.
func ParseTime(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	found, err := ParseTimeCandidates(text, now)
	if err != nil {
		return time.Time{}, err
	}
	if len(found) > 1 {
		return time.Time{}, fmt.Errorf("%w because clocks were set back. Choose %s or %s",
			ErrAmbiguousTime, found[0].Format(time.RFC3339), found[1].Format(time.RFC3339))
	}
	return found[0], nil
}
