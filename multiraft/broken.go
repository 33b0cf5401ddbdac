package multiraft

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/lni/dragonboat/v4/raftpb"
	sm "github.com/lni/dragonboat/v4/statemachine"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/inside"
	"github.com/kvd-io/kvd/multiraft/logstore"
)

// breakDown takes note that the replica's state machine cannot go on. Nothing is proposed here any
// more; to lead on and apply nothing would leave the group without service.
func (r *replica) breakDown(doing string, err error) {
	r.skips.Store(true)
	r.leading.Store(false)
	r.changed.signal()
	r.host.log.Error("a replica is broken", zap.Uint64("shard", r.shard), zap.Uint64("replica", r.id),
		zap.String("doing", doing), zap.Error(err))
}

// brokenLogs is the log store as Dragonboat sees it, which never learns of an error of writing.
// Entries that a broken replica skips count as
// applied there: a snapshot that says so would have the log cut in front of what its state machine,
// once opened again, still needs.
type brokenLogs struct {
	*logstore.Store
	h *Host
}

// SaveSnapshots implements raftio.ILogDB.
func (l *brokenLogs) SaveSnapshots(updates []raftpb.Update) error {
	for i := range updates {
		if r := l.h.replica(updates[i].ShardID); r != nil && r.id == updates[i].ReplicaID && r.skips.Load() {
			return sm.ErrSnapshotStopped
		}
	}
	return l.written(l.Store.SaveSnapshots(updates))
}

// SaveRaftState implements raftio.ILogDB. Each step worker calls it in each of its rounds.
func (l *brokenLogs) SaveRaftState(updates []raftpb.Update, worker uint64) error {
	l.h.engine.Stepping(worker)
	l.h.clock.stepped(worker)
	for i := range updates {
		u := &updates[i]
		if r := l.h.replica(u.ShardID); r != nil && r.id == u.ReplicaID {
			l.h.filters.Backlog.Stepped(&r.filters, u, r.leading.Load())
		}
	}
	return l.written(l.Store.SaveRaftState(updates, worker))
}

// RemoveEntriesTo implements raftio.ILogDB.
func (l *brokenLogs) RemoveEntriesTo(shard, replica, index uint64) error {
	return l.written(l.Store.RemoveEntriesTo(shard, replica, index))
}

func (l *brokenLogs) written(err error) error {
	if err != nil {
		l.h.end(err)
	}
	return err
}

// emptySnapshotBytes is the most that a snapshot's file has without any state in it: a header and
// an empty list of sessions. One with state has the first key and value of that as well.
const emptySnapshotBytes = 1024 + 64

// reachesBack returns ErrGap unless a replica's log, with the snapshot that it begins behind, has
// all that follows an index. Dragonboat would end the process.
func (h *Host) reachesBack(shard, replica, index uint64) error {
	logs := h.logs.Load()
	if logs == nil {
		return ErrStopped
	}
	ss, err := logs.GetSnapshot(shard, replica)
	if err != nil {
		return fmt.Errorf("multiraft: reading the snapshot record of replica %d of shard %d: %w", replica, shard, err)
	}
	if raftpb.IsEmptySnapshot(ss) || ss.OnDiskIndex <= index {
		return nil
	}
	if !ss.Dummy {
		// It came from another replica. Its file is emptied once the state machine has taken it in.
		info, err := os.Stat(h.snapshotPath(ss.Filepath))
		if err == nil && info.Size() > emptySnapshotBytes {
			return nil
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("multiraft: %w", err)
		}
	}
	return fmt.Errorf("%w: shard %d replica %d: %d, the log goes back to %d", ErrGap, shard, replica, index, ss.OnDiskIndex)
}

// snapshotPath is where a snapshot's file is today: its record has the names that directory and
// host had when it was made.
func (h *Host) snapshotPath(recorded string) string {
	dir := filepath.Join(h.cfg.Dir, hostElement, inside.DataElement)
	// .../host name/deployment/part/replica/snapshot/file
	const below = 5
	rest := ""
	for range below {
		rest = filepath.Join(filepath.Base(recorded), rest)
		recorded = filepath.Dir(recorded)
	}
	return filepath.Join(dir, rest)
}
