package elsewhere

import (
	"os"
	"syscall"
)

// empty is a directory in which no settings file can be created.
const empty = "/proc"

// oPath is O_PATH, which package syscall does not define. It opens a directory without read
// permission.
const oPath = 0x200000

func current() (*os.File, error) {
	return os.OpenFile(".", oPath|syscall.O_DIRECTORY, 0)
}
