// Package cli implements `kvctl tenant`, which manages tenants through the host cluster. The global
// --tenant flag belongs to internal/cli.
package cli
