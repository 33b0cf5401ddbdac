// Package noquorum marks the requests that a member may serve from its own, possibly stale, copy of
// the cluster state while it has no quorum. Only the API server sets the mark. A request that
// changes replicated state must never have it.
package noquorum
