// Package debounce measures how long conditions have held without interruption. It uses the
// monotonic clock, so a change of the wall clock has no effect. The measurements are lost when the
// process restarts.
package debounce
