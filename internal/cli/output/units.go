package output

import (
	"fmt"
	"time"
)

// Size formats a size with three digits and a decimal unit, as etcdctl formats the database
// size.
func Size(size int64) string {
	if size < 0 {
		return "?"
	}
	value, unit := float64(size), 0
	for units := len(sizeUnits) - 1; value >= 999.5 && unit < units; unit++ {
		value /= 1000
	}
	if unit == 0 || value >= 9.95 {
		return fmt.Sprintf("%.0f %s", value, sizeUnits[unit])
	}
	return fmt.Sprintf("%.1f %s", value, sizeUnits[unit])
}

var sizeUnits = []string{"B", "kB", "MB", "GB", "TB", "PB"}

// Seconds formats a duration in the largest unit that gives a value of at least 2.
func Seconds(seconds int64) string {
	d := time.Duration(seconds) * time.Second
	for _, unit := range []struct {
		size time.Duration
		name string
	}{{24 * time.Hour, "days"}, {time.Hour, "h"}, {time.Minute, "min"}} {
		if d >= 2*unit.size {
			return fmt.Sprintf("%d %s", d/unit.size, unit.name)
		}
	}
	return fmt.Sprintf("%d s", seconds)
}

// Time formats a time with its date and zone, so that it is unambiguous.
func Time(t time.Time) string { return t.Format("2006-01-02 15:04:05 MST") }
