package archive

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"time"
)

// This file recognizes the corrupt files of a continuous backup from a listing of file names
// and sizes, without reading the files. The member that writes the backup and the tools that read
// it all use this code, so they agree on what can be restored.

const (
	// DamageDir is the subdirectory of a backup timeline that holds the markers of corrupt files
	// (see DamageMarker).
	DamageDir = "damaged/"
	// MinBaseBytes is the minimum size of a base snapshot file in a continuous backup, because the
	// file's meta pages alone take that much. The size of such a file, without its trailing
	// checksum, is always a multiple of sectorBytes.
	MinBaseBytes = 8 << 10
	sectorBytes  = 512
)

// Truncated reports whether a base snapshot or a log file of a continuous backup has a size that no
// complete file can have.
func Truncated(name string, size int64) bool {
	if strings.HasSuffix(name, ".kvdlog") {
		return size <= sha256.Size
	}
	return size < MinBaseBytes || strings.HasSuffix(name, ".db") && size%sectorBytes != sha256.Size
}

// DamageMarker is an empty file that records that another file is corrupt.
type DamageMarker struct {
	Found time.Time
	// File is the path of the corrupt file, relative to the timeline. If the file's size no longer
	// equals Size, the file has been replaced.
	File string
	Size int64
}

// Name returns the marker's path relative to its timeline.
func (m DamageMarker) Name() string {
	return fmt.Sprintf("%s%d-%d-%s", DamageDir, m.Found.UnixMilli(), m.Size, strings.Replace(m.File, "/", "_", 1))
}

// ParseDamageMarker is the inverse of DamageMarker.Name.
func ParseDamageMarker(name string) (m DamageMarker, ok bool) {
	var ms int64
	_, err := fmt.Sscanf(name, DamageDir+"%d-%d-%s", &ms, &m.Size, &m.File)
	m.Found, m.File = time.UnixMilli(ms), strings.Replace(m.File, "_", "/", 1)
	return m, err == nil
}
