// Package replay writes the revisions of one store into another through the regular client API.
//
// Ops converts a revision's events into transaction operations. Nest fits any number of operations
// into one transaction despite the server's operation limit: the limit applies to the sum of the
// widths of all nesting levels, so a few levels hold very many operations.
//
// Leases mirrors the leases that keys are attached to. The destination's leases have the same IDs
// and TTLs, and stay alive for as long as the source's do.
package replay
