package integrity

import (
	"fmt"

	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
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
