// Package logging keeps a slow or hung log output from blocking the process. Each output has its
// own bounded queue and goroutine, so it does not hold up the other outputs either.
//
//   - While an output keeps up, a log call returns after its line is written, so that a crash does
//     not lose the line. All calls together wait about 50 ms per second at most, and none waits for
//     an output that has fallen behind.
//   - Lines are written whole and in order. A full queue drops its oldest lines, because the newest
//     ones explain an exit. Dropped lines are counted, and reported in the output when it resumes.
//   - Audit lines are never dropped from a queue. They have their own capacity, and when that is
//     used up, only the audited calls wait.
//   - Sync returns within two seconds per output, so that the process can always exit.
//
// Lines cannot control a terminal, because unprintable characters in them are escaped.
//
// # MERGED internal request audit
//
// Package audit writes the lines of the audit log. All lines have the same fields, regardless of
// the port or protocol on which a call arrived.
//
// A line contains names and a status code. It must never contain a value or a password. It must not
// contain an error text either, because an error text could quote a value or a password.
//
// # MERGED internal base slowest
//
// Package slowest keeps a list of the slowest recent items, such as requests or writes. The list
// covers the current time window and the previous one.
//
// Nearly all items are too fast for the list, and rejecting such an item costs only two
// comparisons. The number of stored items is bounded, and old items expire automatically.
package logging
