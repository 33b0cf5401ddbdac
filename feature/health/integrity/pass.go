package integrity

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// partBytes is how much of a shard one comparison reads. It bounds the duration of a request, and
// the time for which a snapshot keeps replaced files on disk.
const partBytes = 64 << 20

var errCompacted = errors.New("the history was compacted during the check")

// pass compares the replicas of one shard, in consecutive parts of its key range.
type pass struct {
	c     *Checker
	shard uint64
	// The current part is [start, end). nil stands for the shard's own bounds.
	start, end []byte
	// timedOut holds the members that are not queried again, because they would delay every part.
	timedOut map[uint64]bool
	// err is the latest reason why a part of a replica was not compared.
	err error
}

func (c *Checker) newPass(shard uint64) *pass {
	return &pass{c: c, shard: shard, timedOut: map[uint64]bool{}}
}

// next moves past the part that was compared last, and reports whether there is another one.
func (p *pass) next() bool {
	p.start = p.end
	return p.end != nil
}

// compare hashes the current part on all available replicas. It returns nil if fewer than two could
// be compared.
func (p *pass) compare(ctx context.Context) *comparison {
	c := p.c
	d := c.cfg.Descriptor(p.shard)
	p.end = nil
	if d == nil {
		return nil
	}
	own, call, err := p.hashOwn(ctx)
	if err != nil {
		p.err = err
		return nil
	}
	found := &comparison{shard: p.shard, revision: call.Revision, own: c.cfg.Member,
		replicas: len(d.Replicas), ids: make(map[uint64]uint64, len(d.Replicas)),
		hashes: hashes{c.cfg.Member: uint64(own.Hash)}, leases: hashes{c.cfg.Member: own.LeaseHash}}
	responses, errs := make([]*kvdpb.HashAnswer, len(d.Replicas)), make([]error, len(d.Replicas))
	var wg sync.WaitGroup
	for i, r := range d.Replicas {
		found.ids[r.Member] = r.Replica
		if r.Member != c.cfg.Member && !r.Joining && !p.timedOut[r.Member] {
			wg.Go(func() { responses[i], errs[i] = c.requestHash(ctx, r.Member, call, own) })
		}
	}
	wg.Wait()
	for i, r := range d.Replicas {
		switch err := errs[i]; {
		case err != nil:
			p.err = fmt.Errorf("member %s: %w", hex(r.Member), err)
			p.timedOut[r.Member] = ctx.Err() != nil
		case responses[i] != nil:
			found.add(r.Member, responses[i], own)
		}
	}
	if len(found.hashes) < 2 {
		return nil
	}
	c.compared.Add(1)
	return found
}

// hashOwn hashes the current state of the local replica from p.start on, and sets p.end. It also
// returns the request that makes other members hash the same state.
func (p *pass) hashOwn(ctx context.Context) (*kvdpb.HashAnswer, *kvdpb.HashCall, error) {
	view, err := p.c.open(ctx, &kvdpb.HashCall{Shard: p.shard})
	if err != nil {
		return nil, nil, err
	}
	defer view.Close()
	call := &kvdpb.HashCall{Shard: p.shard, Generation: view.Generation(), Applied: view.Applied(), Revision: view.Revision(),
		Start: p.start, End: view.Span().End}
	// Hash only the history since the compaction revision, because the other members may discard
	// older history before they hash it.
	call.CompactRevision = min(p.c.cfg.Compacted(), call.Revision)
	response, rest, err := hashOf(ctx, view, call, partBytes)
	p.end = rest
	if rest != nil || p.start == nil {
		call.End = rest
	}
	return response, call, err
}

// requestHash returns another member's hash, if it can be compared with own.
func (c *Checker) requestHash(ctx context.Context, member uint64, call *kvdpb.HashCall, own *kvdpb.HashAnswer) (*kvdpb.HashAnswer, error) {
	conn, err := c.cfg.Conn(member)
	if err != nil {
		return nil, err
	}
	switch other, err := kvdpb.NewIntegrityClient(conn).Hash(ctx, call); {
	case err != nil:
		return nil, err
	case other.CompactRevision != own.CompactRevision:
		return nil, errCompacted
	default:
		return other, nil
	}
}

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
			if replication.IsQuorum(n, c.replicas) {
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
