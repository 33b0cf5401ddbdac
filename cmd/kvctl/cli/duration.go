package cli

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Day is the unit of flags and settings that count days.
const Day = 24 * time.Hour

var (
	durationPart  = regexp.MustCompile(`^(\d+(?:\.\d+)?) *(ms|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?)(?: +|$|(\d))`)
	durationUnits = map[byte]time.Duration{'s': time.Second, 'm': time.Minute, 'h': time.Hour, 'd': Day, 'w': 7 * Day}
)

// parseDuration reads a duration that is not negative, such as "1h30m", "1d" or "10 minutes".
func parseDuration(text string) (d time.Duration, ok bool) {
	text = strings.TrimSpace(text)
	if d, err := time.ParseDuration(text); err == nil {
		return d, d >= 0
	}
	for total := 0.0; ; {
		m := durationPart.FindStringSubmatch(text)
		if m == nil {
			return 0, false
		}
		unit := durationUnits[m[2][0]]
		if m[2] == "ms" {
			unit = time.Millisecond
		}
		number, _ := strconv.ParseFloat(m[1], 64) // the pattern has validated the number
		total += number * float64(unit)
		if text = text[len(m[0])-len(m[3]):]; text == "" {
			return time.Duration(total), total < math.MaxInt64
		}
	}
}

// UnitOf returns the unit that the name of a numeric flag or setting states, or 0.
func UnitOf(name string) time.Duration {
	switch {
	case strings.HasSuffix(name, "seconds"), name == "ttl":
		return time.Second
	case strings.HasSuffix(name, "days"):
		return Day
	}
	return 0
}

// InUnits rewrites a duration such as "1d" as a number of seconds or days. It returns other text
// unchanged, for the parser of that number to accept or reject.
func InUnits(text string, unit time.Duration) (string, error) {
	d, ok := parseDuration(text)
	switch {
	case !ok || unit == 0:
		return text, nil
	case d%unit == 0:
		return fmt.Sprint(int64(d / unit)), nil
	case unit == Day:
		return "", fmt.Errorf("%q is not a whole number of days", text)
	}
	return "", fmt.Errorf("%q is not a whole number of seconds", text)
}

// AcceptDurations makes every flag of a command tree that takes a duration, or a number of seconds
// or days, accept the durations that relative times do.
func AcceptDurations(cmd *cobra.Command) {
	wrap := func(flag *pflag.Flag) {
		_, wrapped := flag.Value.(durationValue)
		if kind := flag.Value.Type(); !wrapped && (kind == "duration" || kind == "int" && UnitOf(flag.Name) != 0) {
			flag.Value = durationValue{flag.Value, UnitOf(flag.Name)}
		}
	}
	// LocalFlags would copy the global flags into every command, which slows down each start.
	cmd.PersistentFlags().VisitAll(wrap)
	cmd.Flags().VisitAll(wrap)
	for _, child := range cmd.Commands() {
		AcceptDurations(child)
	}
}

// durationValue rewrites durations for the flag value that it wraps.
type durationValue struct {
	pflag.Value
	unit time.Duration
}

func (v durationValue) Set(text string) (err error) {
	if d, ok := parseDuration(text); ok && v.Type() == "duration" {
		text = d.String()
	} else if text, err = InUnits(text, v.unit); err != nil {
		return err
	}
	return v.Value.Set(text)
}
