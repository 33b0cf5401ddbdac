//go:build !linux

package main

// calmMonitor does nothing, because timer slack is specific to Linux.
func calmMonitor() {}
