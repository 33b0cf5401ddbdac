package multiraft

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/lni/dragonboat/v4/raftpb"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/inside"
	"github.com/kvd-io/kvd/multiraft/logstore"
)

// alignLog restores what a crash has left in a replica's state machine but not in its log.
//
// The commit index is not synced, so it can be below the applied index. Dragonboat sends no
// snapshot until it has committed that far again, which never happens if the quorum needs the
// replica that waits for the snapshot. Applied entries were committed, so the index can be raised.
// That is not safe without fsync, because the log may then hold entries that were overwritten.
func (h *Host) alignLog(shard, replica, applied uint64) error {
	store := h.logs.Load()
	switch {
	case store == nil:
		return ErrStopped
	case h.cfg.UnsafeNoFsync:
		return h.skipLostTail(store, shard, replica, applied)
	}
	return store.RaiseCommit(shard, replica, applied)
}

// skipLostTail repairs a replica's log that ends before the last applied entry. It makes the log
// continue after that entry.
//
// With Config.UnsafeNoFsync, a crash can lose log entries that were already applied. Without the
// repair, the replica would reuse their indexes for new entries, and never apply those new entries.
// Applied entries were committed, so it is safe to record a snapshot in their place.
//
// The snapshot gets the term of the last surviving entry. That term is usually right, because few
// entries are lost and elections are rare. If it is wrong, the leader finds that the logs do not
// match, and sends a real snapshot.
func (h *Host) skipLostTail(store *logstore.Store, shard, replica, applied uint64) error {
	last, err := store.Last(shard, replica)
	if err != nil || applied <= last {
		return err
	}
	log, err := (&Logs{store: store}).Log(shard, replica)
	if err != nil {
		return err
	}
	term, err := lastTerm(store, shard, replica, last)
	if err != nil || term == 0 || !log.Member {
		return err // if err is nil, Open later rejects the log as outdated
	}
	h.log.Warn("the raft log was written without fsync and lost its last entries; continuing after the last applied entry",
		zap.Uint64("shard", shard), zap.Uint64("replica", replica), zap.Uint64("last-entry", last), zap.Uint64("applied", applied))
	return store.BeginBehind(replica, raftpb.Snapshot{
		ShardID: shard, Index: applied, OnDiskIndex: applied, Term: term, Type: raftpb.OnDiskStateMachine,
		// Mark the snapshot as a dummy: it has no file, because the state machine already holds the
		// state.
		Dummy: true, Membership: log.group.membership(),
	})
}

// lastTerm returns the term of a log's last entry, or 0 if there is none.
func lastTerm(store *logstore.Store, shard, replica, last uint64) (uint64, error) {
	entries, _, err := store.IterateEntries(nil, 0, shard, replica, last, last+1, 0)
	if err != nil {
		return 0, err
	}
	if len(entries) > 0 {
		return entries[0].Term, nil
	}
	snapshot, err := store.GetSnapshot(shard, replica)
	return snapshot.Term, err
}

// emptySnapshotBytes is the largest size of a snapshot file without state: a header and an empty
// list of sessions.
const emptySnapshotBytes = 1024 + 64

// checkNoGap returns ErrGap if any entry after the given index is missing from both a replica's log
// and its snapshot. Dragonboat would panic on such a gap.
func (h *Host) checkNoGap(shard, replica, index uint64) error {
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
		// The snapshot was received from another replica. The file of such a snapshot is emptied
		// once the snapshot has been installed. So a file that still has data has yet to be
		// installed, and will supply the state that the log lacks.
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

// snapshotPath returns the current path of a snapshot file. The recorded path may have an old data
// directory and host name.
func (h *Host) snapshotPath(recorded string) string {
	dir := filepath.Join(h.cfg.Dir, hostElement, inside.DataElement)
	// Keep the last five elements of the path. The path has this form:
	// .../hostname/deployment/part/replica/snapshot/file
	const below = 5
	rest := ""
	for range below {
		rest = filepath.Join(filepath.Base(recorded), rest)
		recorded = filepath.Dir(recorded)
	}
	return filepath.Join(dir, rest)
}
