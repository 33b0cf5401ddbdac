// Package contention runs hundreds of clients that compete for a few keys, leases and locks, and
// that often cancel their requests. It is the workload of `make stress`.
//
// Many data races appear only when one kind of request dominates, because other requests add
// synchronization that hides them from the race detector. In each [Mix] of requests, one kind is
// therefore far more frequent than the others.
//
// Requests for keys and leases are recorded, and package history checks them. This package itself
// checks only that a lock has one holder, and that short-lived watches deliver events in order.
package contention
