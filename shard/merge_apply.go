package shard

import (
	"encoding/binary"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// During a merge, the left shard keeps the data copied from the right shard in its own store. The
// copy is included in snapshots but invisible to reads (see mvcc.Batch.Stage). The leases of each
// copied chunk are stored in one local record.

// chunkRecords is the name prefix of the local records that hold the leases copied during a merge,
// one record per chunk.
var chunkRecords = []byte("absorb/")

func chunkRecord(index uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, len(chunkRecords)+8), chunkRecords...), index)
}

// stageChunk adds a chunk of the right neighbor's data to the store's batch during a merge. The
// data is copied in several passes. The first chunk of a pass drops the leases that the previous
// pass copied. If the pass starts from scratch, that chunk also drops all other data copied so far.
func (m *machine) stageChunk(staged *mvcc.Batch, c *kvdpb.ShardAbsorbChunk) error {
	if c.GetIndex() == 0 {
		if err := m.dropChunks(staged); err != nil {
			return err
		}
		if c.GetGoesOn() == nil {
			staged.Stage(absorbedSpan(m.Absorbing), c.GetBegin())
		}
	}
	for _, v := range c.GetVersions() {
		staged.StageVersion(&mvcc.Version{
			Key: v.GetKey(), Value: v.GetValue(), Revision: v.GetRevision(), Sub: v.GetSub(),
			Create: v.GetCreate(), Version: v.GetVersion(), Lease: v.GetLease(), Tombstone: v.GetTombstone(),
			Ended: shardstate.EndedOf(v.GetEnded()), Writer: v.GetWriter(),
		}, v.GetNewest(), v.GetDetach())
	}
	if len(c.GetLeases()) == 0 {
		return nil
	}
	return m.setLocal(staged, chunkRecord(c.GetIndex()), &kvdpb.ShardAbsorbChunk{
		Attempt: c.GetAttempt(), Pass: c.GetPass(), Index: c.GetIndex(), Leases: c.GetLeases()})
}

func absorbedSpan(a *kvdpb.ShardAbsorbing) keyspace.Span {
	return keyspace.Span{Start: a.GetBegin().GetStart(), End: a.GetBegin().GetEnd()}
}

// dropChunks removes the leases that were copied from the right neighbor for a merge.
func (m *machine) dropChunks(staged *mvcc.Batch) error {
	return m.r.store.Load().ScanLocal(chunkRecords, func(name, _ []byte) error {
		staged.DeleteLocal(name)
		return nil
	})
}

// stageDiscard adds to the store's batch the removal of all data that was copied for an aborted
// merge.
func (m *machine) stageDiscard(staged *mvcc.Batch) error {
	staged.Unstage()
	return m.dropChunks(staged)
}

// stageAbsorb adds to the store's batch the changes that complete a merge: the keys and leases
// copied from the right neighbor become part of this shard.
func (m *machine) stageAbsorb(staged *mvcc.Batch) error {
	a := m.Absorbing
	m.forgotten.SkipTo(a.Seal.GetRevision())
	staged.Absorb(absorbedSpan(a), a.Seal.GetCompactRevision(), a.Seal.GetRevision())
	err := m.r.store.Load().ScanLocal(chunkRecords, func(name, value []byte) error {
		c := &kvdpb.ShardAbsorbChunk{}
		if err := proto.Unmarshal(value, c); err != nil {
			return fmt.Errorf("decode leases %x: %w", name, err)
		}
		if c.GetPass() != a.Pass || c.GetAttempt() != a.Begin.GetAttempt() {
			return fmt.Errorf("leases of pass %d of attempt %d where those of pass %d of attempt %d belong",
				c.GetPass(), c.GetAttempt(), a.Pass, a.Begin.GetAttempt())
		}
		staged.DeleteLocal(name)
		return shardstate.StageLeases(staged, &kvdpb.ShardLeases{Set: c.GetLeases()})
	})
	if err != nil {
		return fmt.Errorf("absorb shard %d: %w", a.Begin.GetRight(), err)
	}
	m.AbsorbPartners()
	return m.setLocal(staged, shardstate.PartnersRecord, m.Txns.Partners)
}

// announceMerge reports an applied merge command to the owner ([tenure]), the event sink and the
// shard manager.
func (m *machine) announceMerge(c *kvdpb.ShardCommand, index uint64) {
	r := m.r
	switch cmd := c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Freeze, *kvdpb.ShardCommand_Surrender, *kvdpb.ShardCommand_AbsorbBegin,
		*kvdpb.ShardCommand_AbsorbChunk, *kvdpb.ShardCommand_AbsorbDiscard:
	case *kvdpb.ShardCommand_Unfreeze:
		// An owner that has stopped serving a span never resumes it in the same epoch, so the shard
		// must be claimed again. Any other owner keeps its epoch, and thus its reservation. If that
		// owner freezes concurrently, its Freeze is rejected, which also ends the epoch.
		if t := r.tenure.Load(); t != nil && t.frozen.Load() {
			t.End()
		}
	case *kvdpb.ShardCommand_Absorb:
		// The owner's in-memory state covers only the old span. End the ownership, so that the next
		// epoch rebuilds that state.
		m.tellAbsorb(cmd.Absorb, shardstate.Accepted, index)
		if t := r.tenure.Load(); t != nil {
			t.End()
		}
		r.cfg.Sink.Absorbed(m.Desc, index, m.LastRevision)
	default:
		return
	}
	r.cfg.OnReshape()
}

// tellAbsorb reports the outcome of an Absorb command to the write pipeline, if this process
// proposed the command.
func (m *machine) tellAbsorb(c *kvdpb.ShardAbsorb, rejection shardstate.Rejection, index uint64) {
	m.r.tenure.Load().entryApplied(c.GetEpoch(), c.GetSeq(), rejection, index)
}
