// Package monotime represents readings of the monotonic clock as integers, for deadlines and ages
// that are kept in atomic variables.
//
// Time.UnixNano is wrong for that purpose because it reads the wall clock: if the clock is set back
// by an hour, a deadline comes an hour late.
//
// A reading is valid only in the process that took it. It must never be stored or sent.
package monotime
