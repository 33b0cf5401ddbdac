package shard

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// Pinned is a point-in-time view of this replica's state that may stay open for a long time,
// because it does not keep the store's data in memory (see mvcc.Pin). After the replica is closed,
// snapshots taken from the view return mvcc.ErrClosed.
type Pinned struct {
	*mvcc.Pin
	desc *kvdpb.Descriptor
	span keyspace.Span
}

// Pin is like [Replica.Copy], but for long reads. It first waits until the replica has reached the
// raft index in the argument applied. It fails with ErrStaleCopy if rev has been compacted, or if
// the shard's descriptor does not have the given generation. A generation of zero matches any
// descriptor.
func (r *Replica) Pin(ctx context.Context, generation, applied uint64, rev int64) (*Pinned, error) {
	pin, v, err := capture(ctx, r, generation, applied, rev, (*mvcc.Store).NewPin)
	if err != nil {
		return nil, err
	}
	return &Pinned{Pin: pin, desc: v.Desc, span: v.Span}, nil
}

// Span returns the shard's key range at the time when p was taken.
func (p *Pinned) Span() keyspace.Span { return p.span }

// Generation returns the generation of the shard's descriptor at the time when p was taken.
func (p *Pinned) Generation() uint64 { return p.desc.GetGeneration() }

// Leases calls fn with each lease record that the shard held when p was taken, in key order.
func (p *Pinned) Leases(fn func(*kvdpb.LeaseRecord) error) error {
	sn := p.NewSnapshot()
	defer sn.Close()
	return shardstate.ScanLeases(sn, p.span, func(_, b []byte) error {
		record := &kvdpb.LeaseRecord{}
		if err := proto.Unmarshal(b, record); err != nil {
			return fmt.Errorf("decode lease: %w", err)
		}
		return fn(record)
	})
}
