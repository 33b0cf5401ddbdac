package shardstate

import (
	"encoding/binary"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The record of a client lease is stored in the shard that holds the lease's internal key. It is a
// local record (unversioned metadata in the store), so writing it uses no revision. The owner's
// lessor decides each change, and applying the command only stores it.

// leaseRecords is the name prefix of lease records.
var leaseRecords = []byte("lease/")

// leaseRecord names the local record of a lease.
func leaseRecord(id int64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, len(leaseRecords)+8), leaseRecords...), uint64(id))
}

// StageLeases adds the owner's changes of lease records to the store's batch.
func StageLeases(staged *mvcc.Batch, c *kvdpb.ShardLeases) error {
	for _, l := range c.GetSet() {
		b, err := proto.MarshalOptions{Deterministic: true}.Marshal(l)
		if err != nil {
			return fmt.Errorf("encode lease: %w", err)
		}
		staged.SetLocal(leaseRecord(l.GetId()), b)
	}
	for _, id := range c.GetDrop() {
		staged.DeleteLocal(leaseRecord(id))
	}
	return nil
}

// localRecords reads the local records of a store or a snapshot.
type localRecords interface {
	ScanLocal(prefix []byte, fn func(name, value []byte) error) error
}

// ScanLeases calls fn with each lease record whose key is in the span.
func ScanLeases(store localRecords, span keyspace.Span, fn func(name, record []byte) error) error {
	if !span.Overlaps(keyspace.Leases()) {
		return nil
	}
	return store.ScanLocal(leaseRecords, func(name, record []byte) error {
		if len(name) != len(leaseRecords)+8 {
			return fmt.Errorf("lease record with the name %x", name)
		}
		if !span.Contains(keyspace.Lease(int64(binary.BigEndian.Uint64(name[len(leaseRecords):])))) {
			return nil
		}
		return fn(name, record)
	})
}

// SeedLeases copies the parent's lease records within span to local, the initial metadata records
// of the child shard of a split.
func SeedLeases(local map[string][]byte, parent *mvcc.Store, span keyspace.Span) error {
	return ScanLeases(parent, span, func(name, record []byte) error {
		local[string(name)] = append([]byte(nil), record...)
		return nil
	})
}

// DropLeases removes the lease records within span, after a split has moved that span to the child
// shard.
func DropLeases(staged *mvcc.Batch, store *mvcc.Store, span keyspace.Span) error {
	return ScanLeases(store, span, func(name, _ []byte) error {
		staged.DeleteLocal(name)
		return nil
	})
}
