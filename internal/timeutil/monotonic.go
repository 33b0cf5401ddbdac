package timeutil

import "time"

var processStart = time.Now()

// MonoOf converts t to a monotonic timestamp in nanoseconds. t must derive from time.Now. The
// timestamps start at the Unix time at which the process started, so a zero value is far in the
// past.
func MonoOf(t time.Time) int64 { return processStart.UnixNano() + int64(t.Sub(processStart)) }

// MonoNow returns the current monotonic timestamp in nanoseconds, for deadlines and ages that are
// kept in atomic variables. A timestamp is valid only in the process that took it. It must never be
// stored or sent.
//
// Time.UnixNano is wrong for that purpose because it reads the wall clock: if the clock is set back
// by an hour, a deadline comes an hour late.
func MonoNow() int64 { return processStart.UnixNano() + int64(time.Since(processStart)) }

// MonoAfter returns the monotonic timestamp that is d from now.
func MonoAfter(d time.Duration) int64 { return MonoNow() + int64(d) }

// MonoSince returns the time that has passed since a monotonic timestamp.
func MonoSince(reading int64) time.Duration { return time.Duration(MonoNow() - reading) }
