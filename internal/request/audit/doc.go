// Package audit writes the lines of the audit log. All lines have the same fields, regardless of
// the port or protocol on which a call arrived.
//
// A line contains names and a status code. It must never contain a value or a password. It must not
// contain an error text either, because an error text could quote a value or a password.
package audit
