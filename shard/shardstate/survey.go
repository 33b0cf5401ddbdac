package shardstate

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
)

// Survey summarizes what a stopped replica's store and raft log show about its shard.
// The recovery from a loss of quorum uses it.
type Survey struct {
	// Revision is an upper bound on the replica's last revision once it has applied its whole log.
	// Compacted is the highest compaction revision.
	Revision, Compacted int64

	batch command.Batch
}

// SurveyStore creates a [Survey] from the contents of a store. The caller then passes the unapplied
// log entries to [Survey.Add].
func SurveyStore(store *mvcc.Store) (*Survey, error) {
	record, err := store.GetLocal(StateRecord)
	if err != nil {
		return nil, fmt.Errorf("read state of shard: %w", err)
	}
	progress, err := store.GetLocal(ProgressRecord)
	if err != nil {
		return nil, fmt.Errorf("read progress of shard: %w", err)
	}
	var st State
	if err := st.Load(record, progress); err != nil {
		return nil, err
	}
	s := &Survey{Revision: max(st.LastRevision, store.LastRevision()), Compacted: store.CompactRevision()}
	s.Revision = max(s.Revision, st.Absorbing.GetNewest(), st.Absorbing.GetSeal().GetRevision())
	if err := st.Txns.Load(store); err != nil {
		return nil, err
	}
	for _, p := range st.Txns.Prepared {
		s.Revision = max(s.Revision, p.GetStaged().GetLastRevision())
	}
	return s, nil
}

// Add updates s with a logged command that the store has not applied yet. The command counts even
// if it will be rejected when it applies.
func (s *Survey) Add(cmd []byte) error {
	if command.IsBatch(cmd) {
		if err := s.batch.Decode(cmd); err != nil {
			return err
		}
		if n := len(s.batch.Txns); n > 0 {
			s.Revision = max(s.Revision, s.batch.Txns[n-1].Revision)
		}
		s.batch.Forget()
		return nil
	}
	c := &kvdpb.ShardCommand{}
	if err := proto.Unmarshal(cmd, c); err != nil {
		return fmt.Errorf("decode command: %w", err)
	}
	for _, p := range c.GetTransactions().GetPrepares() {
		s.Revision = max(s.Revision, p.GetStaged().GetLastRevision())
	}
	for _, d := range c.GetTransactions().GetDecisions() {
		s.Revision = max(s.Revision, d.GetRevision())
	}
	for _, v := range c.GetAbsorbChunk().GetVersions() {
		s.Revision = max(s.Revision, v.GetRevision())
	}
	seal := c.GetAbsorbChunk().GetSeal()
	s.Revision = max(s.Revision, seal.GetRevision())
	s.Compacted = max(s.Compacted, c.GetCompact().GetRevision(), seal.GetCompactRevision())
	return nil
}
