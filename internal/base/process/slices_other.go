//go:build !linux

package process

// UseShortSlices does nothing, because only Linux lets a process choose its time slices.
func UseShortSlices(bool) {}
