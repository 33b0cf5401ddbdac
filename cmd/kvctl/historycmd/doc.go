// Package historycmd implements `kvctl history` and `kvctl undo`, and extends etcdctl's get command
// to read the retention window.
package historycmd
