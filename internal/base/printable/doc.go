// Package printable escapes users' text, so that it can neither break a line nor control a
// terminal.
package printable
