// Package passwordhash checks passwords against bcrypt hashes whose cost this member did not
// choose. A restore or a migration brings in such hashes, and each step of the cost doubles the
// time of a check: cost 31 takes days.
package passwordhash
