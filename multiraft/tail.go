package multiraft

import "github.com/lni/dragonboat/v4/raftpb"

// LogEnd returns the term and index of the last entry in a replica's log, whether that entry is
// committed or not. applied is an index that the replica has applied. LogEnd may fail if the
// replica truncates its log meanwhile.
func (h *Host) LogEnd(shard, replica, applied uint64) (term, index uint64, _ error) {
	if err := h.enter(); err != nil {
		return 0, 0, err
	}
	defer h.leave()
	logs := Logs{store: h.logs.Load()}
	snapshot, err := logs.store.GetSnapshot(shard, replica)
	if err != nil {
		return 0, 0, err
	}
	term, index = snapshot.Term, snapshot.Index
	err = logs.scan(shard, replica, max(snapshot.Index, max(applied, 1)-1), func(e *raftpb.Entry) error {
		term, index = e.Term, e.Index
		return nil
	})
	return term, index, err
}

// Unapplied is [Logs.Commands] for a running host. The host cannot close until it returns.
func (h *Host) Unapplied(shard, replica, applied uint64, fn func(cmd []byte) error) error {
	if err := h.enter(); err != nil {
		return err
	}
	defer h.leave()
	return (&Logs{store: h.logs.Load()}).Commands(shard, replica, applied, fn)
}
