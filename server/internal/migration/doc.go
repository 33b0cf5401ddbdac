// Package migration holds the rules that a member applies while its cluster is the source or the
// destination of a migration: the health and metrics of a standby, no snapshots of an incomplete
// copy, and no lease renewals after another cluster has taken over. Package server/standby writes a
// standby's data.
package migration
