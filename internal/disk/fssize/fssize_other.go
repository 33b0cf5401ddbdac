//go:build !linux && !darwin

package fssize

// Of reports an unknown size on this platform.
func Of(string) (Size, error) { return Size{}, nil }
