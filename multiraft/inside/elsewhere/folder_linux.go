package elsewhere

import (
	"os"
	"syscall"
)

// empty is the temporary working directory while Dragonboat looks for its settings files. No such
// file can be created in /proc.
const empty = "/proc"

// oPath is O_PATH, which package syscall does not define. It opens a directory without read
// permission.
const oPath = 0x200000

func current() (*os.File, error) {
	return os.OpenFile(".", oPath|syscall.O_DIRECTORY, 0)
}
