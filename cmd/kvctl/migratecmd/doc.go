// Package migratecmd implements `kvctl migrate`, and `kvctl adopt`, which works on a member's data
// directory. It parses flags and reports progress. The packages below feature/migrate and
// feature/adopt do the work.
package migratecmd
