//go:build !linux && !darwin

package space

import (
	"errors"
	"os"
)

// Room is not implemented on this platform, so there is no reserve and no ballast.
func Room(...string) ([]Disk, error) { return nil, nil }

func sameDisk(string, string) bool { return false }

func allocated(string) int64 { return 0 }

func allocate(*os.File, int64, int64) error { return errors.ErrUnsupported }

func syncDisk(string) {}
