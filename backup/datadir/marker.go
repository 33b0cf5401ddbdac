package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/kvd-io/kvd/internal/disk/durable"
	"github.com/kvd-io/kvd/version"
)

// markerText explains the marker file to an operator. kvd never reads it.
const markerText = "This data directory belongs to kvd. This file keeps etcd from starting here with an empty store.\n"

// isMarker reports whether the file that has the name of etcd's subdirectory is kvd's marker. Any
// regular file counts, because etcd 3.4 to 3.7 fail to start if they cannot create that
// subdirectory. Without the marker, etcd would serve an empty store at this member's addresses.
func isMarker(mode fs.FileMode) bool { return mode.IsRegular() }

// keepEtcdOut durably creates the marker if it is missing. Releases below level 10 reject a
// directory with the marker, so the identity file must record that level first.
func (d *Dir) keepEtcdOut() error {
	if d.Level() < version.Level10 {
		return nil
	}
	f, err := os.OpenFile(d.Join(etcdName), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("create the file that keeps etcd out of the data directory: %w", err)
	}
	// An empty marker works too, so a full disk need not stop the member.
	_, _ = f.WriteString(markerText)
	_ = f.Close()
	return durable.SyncDir(d.path)
}
