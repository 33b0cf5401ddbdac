//go:build !cgo || !linux

package main

// tuneMalloc does nothing: there is no memory outside of Go's heap, or no way to tune it.
func tuneMalloc([]string) bool { return false }

func trimMalloc() {}
