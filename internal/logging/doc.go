// Package logging has the process's logger ([NewLogger]), the lines of the audit log ([LogAudit]),
// and lists of the slowest recent requests or writes ([SlowestList]).
//
// A slow or hung log output does not block the process. Each output has its own bounded queue and
// goroutine, so it does not hold up the other outputs either.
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
package logging
