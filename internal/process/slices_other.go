//go:build !linux

package process

// ShortenTimeSlices does nothing, because only Linux lets a process choose its time slices.
func ShortenTimeSlices() {}
