// Package passwordfile reads a password from a file. kvd and kvctl both use it, so that one file
// means the same password to both. An error never contains the password.
package passwordfile
