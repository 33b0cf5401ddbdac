// Package cli has the commands of kvctl adopt, which work on a member's data directory.
package cli
