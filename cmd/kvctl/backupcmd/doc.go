// Package backupcmd implements `kvctl backup` and `kvctl snapshot`. Other commands that read a
// continuous backup use ReadFlags.
package backupcmd
