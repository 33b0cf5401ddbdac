// Package audit writes the lines of the audit log, so that they have the same fields whichever port
// or protocol a call arrived on. A line contains names and a status code. It must never contain a
// value, a password or an error text, which could quote either.
package audit
