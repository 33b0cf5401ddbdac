package monotime

import "time"

var start = time.Now()

// Of converts t to a monotonic timestamp in nanoseconds. t must derive from time.Now. The
// timestamps start at the Unix time at which the process started, so a zero value is far in the
// past.
func Of(t time.Time) int64 { return start.UnixNano() + int64(t.Sub(start)) }

// Now returns the current monotonic timestamp, in nanoseconds.
func Now() int64 { return start.UnixNano() + int64(time.Since(start)) }

// After returns the monotonic timestamp that is d from now.
func After(d time.Duration) int64 { return Now() + int64(d) }

// Since returns the time that has passed since a monotonic timestamp.
func Since(reading int64) time.Duration { return time.Duration(Now() - reading) }
