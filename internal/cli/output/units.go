package output

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize"
)

// Size formats a size with a decimal unit, as etcdctl formats the database size. A negative size
// is unknown.
func Size(size int64) string {
	if size < 0 {
		return "?"
	}
	return humanize.Bytes(uint64(size))
}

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
