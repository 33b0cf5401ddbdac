// Package cli implements kvctl events, which filters and prints the event log of a cluster or a
// tenant.
package cli
