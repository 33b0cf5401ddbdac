package mvcc

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// logCategory is what Pebble calls the writes of a write-ahead log.
const logCategory = "pebble-wal"

// trailerBytes is more than the record with which Pebble ends a log, and less than any batch.
const trailerBytes = 20

// emptyLog is a store's write-ahead log, which Pebble makes and keeps open although it is told to
// have none. It is closed at once, and so stays as empty as a crash would leave it.
type emptyLog struct{ vfs.File }

func closedLog(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return emptyLog{f}, f.Close()
}

func (emptyLog) Write(b []byte) (int, error) {
	if len(b) > trailerBytes {
		return 0, errors.New("mvcc: a store has no write-ahead log")
	}
	return len(b), nil
}

func (emptyLog) Preallocate(int64, int64) error { return nil }
func (emptyLog) Sync() error                    { return nil }
func (emptyLog) SyncData() error                { return nil }
func (emptyLog) SyncTo(int64) (bool, error)     { return true, nil }
func (emptyLog) Fd() uintptr                    { return vfs.InvalidFd }
func (emptyLog) Close() error                   { return nil }
