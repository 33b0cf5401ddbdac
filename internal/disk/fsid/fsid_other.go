//go:build !linux && !darwin

package fsid

func describe(string) string { return "" }
