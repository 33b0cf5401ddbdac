// Package storetest provides an in-memory store that can simulate outages, and a conformance test
// that every store must pass.
package storetest
