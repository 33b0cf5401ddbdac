//go:build !linux

package files

import "errors"

func swap(_, _ string) error { return errors.ErrUnsupported }

func isMountPoint(path string) bool { return onOtherDevice(path) }
