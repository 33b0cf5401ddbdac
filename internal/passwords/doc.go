// Package passwords checks passwords against bcrypt hashes whose cost this member did not
// choose. A restore or a migration brings in such hashes, and each step of the cost doubles the
// time of a check: cost 31 takes days.
//
// # MERGED internal base passwordfile
//
// Package passwordfile reads a password from a file. kvd and kvctl both use it, so that one file
// means the same password to both. An error never contains the password.
package passwords
