// Package preflight collects the facts that decide whether a migration can succeed, and what it
// leaves behind. It changes nothing in either cluster.
package preflight
