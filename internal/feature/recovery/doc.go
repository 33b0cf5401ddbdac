// Package recovery is the feature behind kvctl recover, which restores quorum after members were
// permanently lost. Its part on the members is package server/internal/recovery, because it
// restarts the member and rewrites its data.
package recovery
