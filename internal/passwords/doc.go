// Package passwords reads passwords from files, and checks them against bcrypt hashes.
//
// kvd and kvctl both use [ReadFile], so that one file means the same password to both. An error
// never contains the password.
//
// [Matches] handles hashes whose cost this member did not choose. A restore or a migration brings
// in such hashes, and each step of the cost doubles the time of a check: cost 31 takes days.
package passwords
