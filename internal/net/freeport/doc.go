// Package freeport finds free loopback ports for members that have no configured listen address.
//
// A port is not reserved, so another process may take it first. The member then reports the error.
// Tests, which run many members in parallel, reserve their ports with package loopback instead.
package freeport
