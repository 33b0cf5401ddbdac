package logstore

import (
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/raftpb"
)

// Sharing the disk with small writes
//
// A small write's sync waits for everything that the disk has already been given. So a group that
// must yield (Options.Yields) passes its large commands to the disk in steps, and pauses in
// between. The pauses take only a part of the time for which the spool was idle before the write.
// They therefore end by themselves when the spool becomes the bottleneck, on any disk.

const (
	stepBytes = 256 << 10
	stepPause = 1500 * time.Microsecond
	// One write pauses for at most the preceding idle time divided by idleDivisor, and at most for
	// maxPauses.
	idleDivisor = 3
	maxPauses   = 10 * time.Millisecond
)

// mayYield reports whether all entries in the updates belong to groups that must yield.
func (s *Store) mayYield(updates []raftpb.Update) bool {
	for i := range updates {
		if u := &updates[i]; len(u.EntriesToSave) > 0 && (s.opts.Yields == nil || !s.opts.Yields(u.ShardID)) {
			return false
		}
	}
	return true
}

// steppedWrite tracks the pauses of one write to the spool. The zero value never pauses.
type steppedWrite struct {
	allowed, paused time.Duration
	// pending is the number of bytes written since the last pause.
	pending int
	// fullSyncs is set if the file system can start a disk write only with a full sync. Steps would
	// then add to the disk's load.
	fullSyncs bool
}

// writeAt writes a command at the given offset of a file.
func (w *steppedWrite) writeAt(f vfs.File, cmd []byte, at int64) error {
	for !w.fullSyncs && w.pending+len(cmd) > stepBytes && w.paused+stepPause <= w.allowed {
		n, err := f.WriteAt(cmd[:stepBytes-w.pending], at)
		if err != nil {
			return err
		}
		cmd, at, w.pending = cmd[n:], at+int64(n), 0
		fullSync, err := f.SyncTo(at) // starts the disk write
		if err != nil {
			return err
		}
		if w.fullSyncs = fullSync; fullSync {
			break
		}
		began := time.Now()
		time.Sleep(stepPause)
		w.paused += time.Since(began)
	}
	w.pending += len(cmd)
	_, err := f.WriteAt(cmd, at)
	return err
}
