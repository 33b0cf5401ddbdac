// Package activity lets long operations report how far they are, without knowing who displays it.
//
// kvctl puts a Tracker into a command's context. Members have none, so code that both share gets a
// nil Tracker, which ignores all reports. Reports must never affect the result of an operation.
package activity
