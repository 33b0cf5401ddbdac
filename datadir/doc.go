// Package datadir protects a member's data directory. It ensures that only one process uses the
// directory at a time, and that the directory belongs to this member of this cluster.
//
// A directory is locked for the lifetime of the process. An identity file, called the stamp,
// records the member's identity and the properties that can never change. The stamp also records
// the highest compatibility level (package version) that the data may use, and is updated before
// any data of a new level is written. A directory that contains other data, or that a newer kvd
// wrote, is rejected before anything in it is modified.
package datadir
