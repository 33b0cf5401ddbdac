package inside

import (
	"bytes"
	"crypto/md5"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/internal/diskutil"
)

// Dragonboat includes the host name in every path and records it in a flag file. It therefore
// cannot open a directory after the host name has changed, which is routine for containers. kvd
// stores the data in a directory with a fixed name, and creates a symbolic link to it that is named
// after the current host. It also clears the host name in the flag file before each start, which
// disables Dragonboat's check.
//
// The flag file also records the number of step workers, because Dragonboat's own log store has one
// database per worker. Package logstore has a single database, so kvd overwrites that number with
// the current one.

const (
	// DataElement is the fixed name of the data directory.
	DataElement = "data"
	// FlagFile is the name of the file in which Dragonboat records the host name and other settings
	// of a directory.
	FlagFile = "dragonboat.ds"
	flagHash = 8
)

// Nameless prepares a Dragonboat directory so that it can be opened even if the host name has
// changed. It links the current host name to the data, and clears the host name in the flag file.
func Nameless(dir string, stepWorkers uint64) error {
	host, err := os.Hostname()
	if err != nil {
		return fmt.Errorf("asking for the host name: %w", err)
	}
	if err := os.MkdirAll(filepath.Join(dir, DataElement), 0o700); err != nil {
		return err
	}
	all, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	linked := host == DataElement
	for _, e := range all {
		if e.Type()&fs.ModeSymlink == 0 {
			continue
		}
		target, err := os.Readlink(filepath.Join(dir, e.Name()))
		if err == nil && e.Name() == host && target == DataElement {
			linked = true
			continue
		}
		if err := os.Remove(filepath.Join(dir, e.Name())); err != nil {
			return fmt.Errorf("removing a former host name: %w", err)
		}
	}
	if !linked {
		if err := os.Symlink(DataElement, filepath.Join(dir, host)); err != nil {
			return fmt.Errorf("giving the data the name of the host: %w", err)
		}
		if err := diskutil.SyncDir(dir); err != nil {
			return fmt.Errorf("giving the data the name of the host: %w", err)
		}
	}
	return AdaptFlag(filepath.Join(dir, FlagFile), "", stepWorkers)
}

// AdaptFlag sets the host name and the number of step workers in Dragonboat's flag file, if the
// file exists. It returns an error for a corrupt file, on which Dragonboat would panic.
func AdaptFlag(path, host string, stepWorkers uint64) error {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading the flag file: %w", err)
	}
	if len(b) < flagHash || !bytes.Equal(flagSum(b[flagHash:]), b[:flagHash]) {
		return fmt.Errorf("%s is damaged", path)
	}
	var s raftpb.RaftDataStatus
	if err := s.Unmarshal(b[flagHash:]); err != nil {
		return fmt.Errorf("%s is damaged: %w", path, err)
	}
	if s.Hostname == host && s.StepWorkerCount == stepWorkers {
		return nil
	}
	s.Hostname, s.StepWorkerCount = host, stepWorkers
	data, err := s.Marshal()
	if err != nil {
		return fmt.Errorf("encoding the flag file: %w", err)
	}
	return diskutil.WriteAtomically(path, append(flagSum(data), data...))
}

// flagSum is the checksum of Dragonboat's flag files: the second half of an MD5.
func flagSum(data []byte) []byte {
	sum := md5.Sum(data)
	return bytes.Clone(sum[flagHash:])
}
