// Package shellquote quotes the arguments of commands that kvd and kvctl print for the user to
// paste into a POSIX shell.
package shellquote
