package shard

import (
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Event is the change of one key at one revision.
type Event struct {
	// Revision is the transaction's revision. Sub is the position of the change within the
	// transaction.
	Revision, Sub int64
	// KV is the key's new version, with the encoded key (package keyspace). A tombstone has only
	// Key and ModRevision. The previous version can be read from the store at Revision-1. Sinks may
	// retain KV but must not modify it.
	KV *mvccpb.KeyValue
	// Tombstone is set if the key was deleted.
	Tombstone bool
	// Sole means that no other shard has a change in this revision.
	Sole bool
}

// Sink receives the events that a member's replicas apply. Package watch implements it. The calls
// for one shard are serialized, in log order, and come after the batch is committed, so the events
// can be read from the store. A sink must not block or write to the store.
type Sink interface {
	// Opened is the first call for a shard, and comes once the shard has a descriptor. lastRevision
	// is the highest applied revision, and applied is the store's raft index.
	Opened(shard uint64, desc *kvdpb.Descriptor, applied uint64, lastRevision int64)
	// Applied delivers the events of the log up to index applied, in revision order. There may be
	// none. A revision is never split across calls.
	Applied(shard uint64, applied uint64, events []Event)
	// Staged reports that the shard has logged its writes of a parallel commit whose outcome is
	// still undecided. If the commit succeeds, these writes are the shard's next events, and
	// Applied passes them again.
	//
	// The argument group identifies the commit, which has succeeded as soon as all its shards have
	// logged their writes. So the sink may deliver the events early once it has received as many
	// reports as the argument parts says. The sink calls the function events, on any goroutine,
	// just before it delivers the events.
	//
	// A call in which events is nil withdraws the earlier report. That call comes before the
	// Applied call for the commit or abort, and before Restored and Closed.
	Staged(shard uint64, group string, parts int, events func() ([]Event, error))
	// Restored reports that the replica has installed a snapshot. The events between the last call
	// of Applied and lastRevision were not delivered, and must be read from the store's revision
	// index. The descriptor may have changed.
	Restored(shard uint64, desc *kvdpb.Descriptor, applied uint64, lastRevision int64)
	// Split reports that the shard was split at the raft index in the argument applied. From then
	// on, the shard holds only the key range of parent. All events of the child's keys up to the
	// given revision have been delivered. Later events of those keys come from the child shard.
	Split(parent, child *kvdpb.Descriptor, applied uint64, revision int64)
	// Absorbed reports that the shard desc took over the keys of its right neighbor in a merge, at
	// the raft index in the argument applied. The shard's store has all events of both shards up to
	// the given revision. The neighbor's events may or may not have been delivered under the
	// neighbor's ID.
	Absorbed(desc *kvdpb.Descriptor, applied uint64, revision int64)
	// Closed is the last call for a shard.
	Closed(shard uint64)
}
