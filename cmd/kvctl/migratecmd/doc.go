// Package migratecmd implements `kvctl migrate`. It parses flags and reports progress. The
// feature's client package performs the migration.
//
// # MERGED internal feature adopt cli
//
// Package cli has the commands of kvctl adopt, which work on a member's data directory.
package migratecmd
