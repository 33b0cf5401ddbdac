package monotime

import "time"

var start = time.Now()

// Of returns the reading of t in nanoseconds. t must derive from time.Now. Readings begin at the
// Unix time of the process's start, so a zero value is far in the past.
func Of(t time.Time) int64 { return start.UnixNano() + int64(t.Sub(start)) }

// Now returns the current reading.
func Now() int64 { return start.UnixNano() + int64(time.Since(start)) }

// After returns the reading at d from now.
func After(d time.Duration) int64 { return Now() + int64(d) }

// Since returns the time that has passed since a reading.
func Since(reading int64) time.Duration { return time.Duration(Now() - reading) }
