// Package cli implements `kvctl migrate`. It parses flags and reports progress. The feature's
// client package performs the migration.
package cli
