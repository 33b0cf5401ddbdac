package mvcc

import (
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// logCategory is Pebble's disk write category for the write-ahead log.
const logCategory = "pebble-wal"

// trailerBytes is the largest write that emptyLog accepts. It is larger than the trailer record
// that Pebble writes when it closes a log, and smaller than any batch.
const trailerBytes = 20

// emptyLog is a stub for the write-ahead log file, which Pebble creates and keeps open even with
// DisableWAL. The real file is closed immediately and stays empty. An empty log is valid, because a
// crash can leave one too.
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
