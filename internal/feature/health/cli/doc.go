// Package cli implements `kvctl status`, `kvctl top` and `kvctl member safe-to-stop`, which are
// built on the members' status reports. Commands that wait for replica copies use CopyProgress.
package cli
