package timeutil

import "time"

var processStart = time.Now()

// MonoOf converts t to a monotonic timestamp in nanoseconds. t must derive from time.Now. The
// timestamps start at the Unix time at which the process started, so a zero value is far in the
// past.
func MonoOf(t time.Time) int64 { return processStart.UnixNano() + int64(t.Sub(processStart)) }

// MonoNow returns the current monotonic timestamp, in nanoseconds.
func MonoNow() int64 { return processStart.UnixNano() + int64(time.Since(processStart)) }

// MonoAfter returns the monotonic timestamp that is d from now.
func MonoAfter(d time.Duration) int64 { return MonoNow() + int64(d) }

// MonoSince returns the time that has passed since a monotonic timestamp.
func MonoSince(reading int64) time.Duration { return time.Duration(MonoNow() - reading) }
