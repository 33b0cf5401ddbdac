package integrity

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// comparison holds the hashes of a shard's replicas at one revision, by member.
type comparison struct {
	shard    uint64
	revision int64
	own      uint64
	// replicas is the shard's number of replicas, including those that were not compared.
	replicas int
	// ids maps member IDs to replica IDs.
	ids    map[uint64]uint64
	hashes hashes
	// leases holds each member's hash of its lease records. Lease records have no revision, so two
	// hashes are comparable only if both replicas report the same LeaseState checksum. Replicas
	// whose checksum differs from the local replica's are left out.
	leases hashes
}

// hashes maps member IDs to their hashes of either keys or leases.
type hashes map[uint64]uint64

func hex(member uint64) string { return fmt.Sprintf("%016x", member) }

// add records another member's key hash and lease hash, as far as they can be compared with this
// member's hashes.
func (c *comparison) add(member uint64, other, own *kvdpb.HashAnswer) {
	c.hashes[member] = uint64(other.Hash)
	if c.revision == 0 {
		// The local replica has no writes yet, so treat the key hashes as equal. They cannot be
		// compared: a request for revision 0 makes the other replica hash its newest state, which
		// may already have writes.
		c.hashes[member] = uint64(own.Hash)
	}
	if other.LeaseState == own.LeaseState {
		c.leases[member] = other.LeaseHash
	}
}

// show formats the hashes for the log.
func (c *comparison) show() map[string]string {
	out := make(map[string]string, len(c.hashes))
	for member, hash := range c.hashes {
		out[hex(member)] = fmt.Sprintf("%08x", hash)
		if leases, ok := c.leases[member]; ok {
			out[hex(member)] += fmt.Sprintf(" leases %016x", leases)
		}
	}
	return out
}

// wrong returns the members whose key hash or lease hash differs from that of a majority of all
// replicas. If no hash has a majority, this member's hash is the reference.
func (c *comparison) wrong() map[uint64]bool {
	wrong := make(map[uint64]bool)
	for _, kind := range []hashes{c.hashes, c.leases} {
		counts := make(map[uint64]int)
		right := kind[c.own]
		for _, h := range kind {
			counts[h]++
		}
		for h, n := range counts {
			if n > c.replicas/2 {
				right = h
			}
		}
		for member, h := range kind {
			if h != right {
				wrong[member] = true
			}
		}
	}
	return wrong
}

// compare hashes the local replica of a shard and the other available replicas. It returns nil if
// fewer than two replicas could be compared.
func (c *Checker) compare(ctx context.Context, id uint64) *comparison {
	d := c.cfg.Descriptor(id)
	if d == nil {
		return nil
	}
	own, call, err := c.hashOwn(ctx, id)
	if err != nil {
		c.log.Debug("a shard's own copy cannot be looked at now", zap.Uint64("shard", id), zap.Error(err))
		return nil
	}
	found := &comparison{shard: id, revision: call.Revision, own: c.cfg.Member,
		ids:    make(map[uint64]uint64, len(d.Replicas)),
		hashes: hashes{c.cfg.Member: uint64(own.Hash)}, leases: hashes{c.cfg.Member: own.LeaseHash}}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, r := range d.Replicas {
		found.replicas++
		found.ids[r.Member] = r.Replica
		member := r.Member
		if member == c.cfg.Member || r.Joining {
			continue
		}
		wg.Go(func() {
			other, err := c.ask(ctx, member, call)
			if err != nil || other.CompactRevision != own.CompactRevision {
				c.log.Debug("a replica could not be compared", zap.Uint64("shard", id), zap.String("member-id", hex(member)), zap.Error(err))
				return
			}
			mu.Lock()
			defer mu.Unlock()
			found.add(member, other, own)
		})
	}
	wg.Wait()
	if len(found.hashes) < 2 {
		return nil
	}
	c.compared.Add(1)
	return found
}

// hashOwn hashes the local replica's current state. It also returns the request that makes other
// members hash the same state.
func (c *Checker) hashOwn(ctx context.Context, id uint64) (*kvdpb.HashAnswer, *kvdpb.HashCall, error) {
	r, ok := c.cfg.Replicas.Replica(id)
	if !ok {
		return nil, nil, errNoReplica
	}
	view, err := r.Copy(ctx, 0, 0, 0)
	if err != nil {
		return nil, nil, err
	}
	defer view.Close()
	call := &kvdpb.HashCall{Shard: id, Generation: view.Generation(), Applied: view.Applied(), Revision: view.Revision()}
	// Hash only the history since the compaction revision, because the other members may discard
	// older history before they hash it.
	if c.cfg.Compacted != nil {
		call.CompactRevision = min(c.cfg.Compacted(), call.Revision)
	}
	answer, err := hashOf(ctx, view, call)
	return answer, call, err
}

func (c *Checker) ask(ctx context.Context, member uint64, call *kvdpb.HashCall) (*kvdpb.HashAnswer, error) {
	conn, err := c.cfg.Conn(member)
	if err != nil {
		return nil, err
	}
	return kvdpb.NewIntegrityClient(conn).Hash(ctx, call)
}

var errNoReplica = errors.New("this member has no replica of the shard")

func hashOf(ctx context.Context, view *shard.Copy, call *kvdpb.HashCall) (*kvdpb.HashAnswer, error) {
	from := max(call.CompactRevision, view.CompactRevision())
	hash, err := view.HashFrom(ctx, view.Span(), from, call.Revision)
	if err != nil {
		return nil, fmt.Errorf("hash copy: %w", err)
	}
	state, leases, err := view.Leases()
	if err != nil {
		return nil, err
	}
	return &kvdpb.HashAnswer{Hash: hash, CompactRevision: from, LeaseState: state, LeaseHash: leases}, nil
}
