package txn

import (
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/version"
)

// admits validates a coordinator's effects, so that nothing enters the log that could fail to
// apply.
func (p *part) admits(es []*kvdpb.KeyEffect) error {
	size := 0
	// seen has the last effect on each key.
	seen := make(map[string]*kvdpb.KeyEffect, len(es))
	subs := make(map[int64]bool, len(es))
	for _, e := range es {
		ke := shardstate.EffectOf(e)
		size += command.EffectSize(&ke)
		switch {
		case !p.writes(e.GetKey()) || !keyspace.Valid(e.GetKey()):
			return ErrLatchLost
		case !follows(seen[string(e.GetKey())], e) || subs[e.GetSub()] || e.GetSub() < 0:
			return rpctypes.ErrGRPCDuplicateKey
		case e.GetEnded() != nil && p.x.env.Level() < version.Level1:
			// Deleting a key that the same transaction has put needs compatibility level 1. The
			// shard's log will reach the cluster's level shortly, so make the coordinator retry.
			return ErrLatchLost
		case ke.Bulk != nil && (p.x.env.Level() < version.Level5 || !p.coverage().Writes(ke.BulkSpan())):
			return ErrLatchLost
		case ke.Bulk != nil && (!ke.Tombstone || ke.Bulk.Count < 1 || ke.BulkSpan().Empty()):
			return rpctypes.ErrGRPCInvalidClientAPIVersion
		case !e.GetTombstone() && (e.GetVersion() < 1 || e.GetCreate() < 0):
			return rpctypes.ErrGRPCInvalidClientAPIVersion
		}
		seen[string(e.GetKey())], subs[e.GetSub()] = e, true
	}
	if size > p.x.env.MaxEffectBytes {
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return nil
}

// follows reports whether one transaction may change a key twice: first with the effect before, and
// then with e. before is nil if e is the key's first change. Two sequences are allowed:
//   - A put and then a deletion, if the deletion's Ended field describes that put.
//   - The deletion of a key that existed before the transaction, and then a put.
func follows(before, e *kvdpb.KeyEffect) bool {
	switch {
	case before == nil || (before.GetTombstone() && before.GetEnded() == nil && !e.GetTombstone()):
		return e.GetEnded() == nil
	case before.GetTombstone() || !e.GetTombstone():
		return false
	}
	return e.GetEnded() != nil && e.GetEnded().GetSub() == before.GetSub() && e.GetSub() > before.GetSub() &&
		e.GetEnded().GetVersion() == before.GetVersion() && e.GetEnded().GetCreate() == before.GetCreate()
}

// writes reports whether the transaction has latched key for writing.
func (p *part) writes(key []byte) bool { return p.coverage().WritesKey(key) }
