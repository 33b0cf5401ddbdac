package elsewhere

import (
	_ "crypto/md5"
	_ "encoding/binary"
	_ "encoding/json"
	"errors"
	_ "fmt"
	_ "io"
	"io/fs"
	"os"
	_ "path/filepath"
	_ "reflect"

	_ "github.com/lni/dragonboat/v4/logger"
)

// root is the fallback working directory, for a process that lacks permission to return to its
// original one.
const root = string(os.PathSeparator)

var (
	folder *os.File
	left   bool
)

// settingsFiles are the files that Dragonboat looks for in the working directory.
var settingsFiles = []string{"dragonboat-hard-settings.json", "dragonboat-soft-settings.json"}

// safeForDragonboat reports whether the working directory is known to have no settings file.
func safeForDragonboat() bool {
	for _, name := range settingsFiles {
		if _, err := os.Stat(name); !os.IsNotExist(err) {
			return false
		}
	}
	return true
}

func init() {
	if safeForDragonboat() {
		return
	}
	var err error
	folder, err = current()
	if err != nil && !errors.Is(err, fs.ErrPermission) {
		return
	}
	left = os.Chdir(empty) == nil || os.Chdir(root) == nil
}

// Return restores the original working directory, or changes to root if that fails.
func Return() {
	if left && (folder == nil || folder.Chdir() != nil) {
		_ = os.Chdir(root)
	}
	if folder != nil {
		_ = folder.Close()
	}
	left, folder = false, nil
}
