// Package backups is the feature that saves snapshots and writes the continuous backup of one
// cluster. It connects packages backup and archiver with the cluster, and never reads a replica
// that has diverged.
package backups
