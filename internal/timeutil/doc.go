// Package timeutil has helpers for waiting and for measuring time.
//
//   - [Sleep] and [Every] are sleeps and periodic loops that end with their context.
//   - [BackoffDelay] and [Backoff] compute retry delays that double up to a maximum. They add no
//     jitter and never decide whether to retry: the caller owns the loop.
//   - [ScaleTimeout] scales protocol timeouts to the configured election timeout.
//   - [MonoNow] reads the monotonic clock as an integer.
//   - [DebounceSet] measures how long conditions have held, and [Progress] detects stalled work.
//   - [Histogram] counts durations.
package timeutil
