package router

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// nearChunkTimeout limits how long a replica in this member's zone may take to send one chunk.
	nearChunkTimeout = 500 * time.Millisecond
	// nearCooldown is how long a member is avoided after a read from its replica has failed.
	nearCooldown = 5 * time.Second
)

// nearCopies saves cross-zone traffic. If a shard's owner is in another zone, it chooses a replica
// in this member's zone from which to stream the keys. The chosen replica makes the same freshness
// checks as a local replica would. If reading from that replica fails, the read continues at the
// owner.
type nearCopies struct {
	cfg *Config
	// failed maps a member ID (uint64) to the time.Time of its last failed read.
	failed sync.Map
}

// instead returns a member in this zone to read from instead of the shard's owner, or 0.
func (n *nearCopies) instead(d *kvdpb.Descriptor, owner uint64) uint64 {
	if d == nil || owner == n.cfg.Member {
		return 0
	}
	near := n.cfg.Near(d)
	if slices.Contains(near, owner) {
		return 0
	}
	for _, member := range near {
		if at, failed := n.failed.Load(member); (!failed || time.Since(at.(time.Time)) > nearCooldown) && n.cfg.Connected(member) {
			return member
		}
	}
	return 0
}

// nearChunks streams keys from a replica in this member's zone.
type nearChunks struct {
	chunks
	copies *nearCopies
	member uint64
}

// next returns the next chunk, and times out if the replica lags or does not respond. Failures wrap
// ErrStaleView, so that the scan continues at the owner.
func (c nearChunks) next(ctx context.Context) ([]*mvccpb.KeyValue, error) {
	slow := time.AfterFunc(nearChunkTimeout, c.close)
	kvs, err := c.chunks.next(ctx)
	slow.Stop()
	if errors.Is(err, io.EOF) {
		return nil, err
	}
	return kvs, c.recordFailure(ctx, err)
}

// recordFailure records that a read from c.member has failed, so that the member is avoided for a
// while, and wraps err in ErrStaleView. It does neither if err is nil or the client's context has
// ended.
func (c nearChunks) recordFailure(ctx context.Context, err error) error {
	if err == nil || ctx.Err() != nil {
		return err
	}
	c.copies.failed.Store(c.member, time.Now())
	return errors.Join(ErrStaleView, err)
}
