// Package backups saves snapshots and writes the continuous backup of one cluster. It connects
// packages backup and archiver with the cluster, and never reads a replica that has diverged. Its
// API is declared in internal/feature/backup/service.
package backups
