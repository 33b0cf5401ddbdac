// Package backups connects package backup and internal/feature/backup with one cluster. It holds
// only the wiring, and hides replicas that have diverged.
package backups
