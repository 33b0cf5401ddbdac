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
	// nearPatience is how long a copy in this member's zone may take for a chunk of keys.
	nearPatience = 500 * time.Millisecond
	// nearRest is how long a member whose copy has failed is not asked again.
	nearRest = 5 * time.Second
)

// nearCopies chooses the copies in this member's zone that send keys in place of an owner in
// another zone. It only saves the way: a copy checks what the owner has confirmed as the member's
// own does, and when it fails the read goes on at the owner.
type nearCopies struct {
	cfg *Config
	// failed holds when (time.Time) the copy of a member (uint64) failed last.
	failed sync.Map
}

// instead returns the member that is read instead of a shard's owner; 0 for none.
func (n *nearCopies) instead(d *kvdpb.Descriptor, owner uint64) uint64 {
	if n.cfg.Near == nil || d == nil || owner == n.cfg.Member {
		return 0
	}
	near := n.cfg.Near(d)
	if slices.Contains(near, owner) {
		return 0
	}
	for _, member := range near {
		if at, failed := n.failed.Load(member); (!failed || time.Since(at.(time.Time)) > nearRest) && n.cfg.Connected(member) {
			return member
		}
	}
	return 0
}

// nearChunks are those of a copy in this member's zone.
type nearChunks struct {
	chunks
	copies *nearCopies
	member uint64
}

// next gives up on a copy that lags or does not answer. Whatever is wrong with it is an
// ErrStaleView, after which the owner is asked.
func (c nearChunks) next(ctx context.Context) ([]*mvccpb.KeyValue, error) {
	slow := time.AfterFunc(nearPatience, c.close)
	kvs, err := c.chunks.next(ctx)
	slow.Stop()
	if errors.Is(err, io.EOF) {
		return nil, err
	}
	return kvs, c.blame(ctx, err)
}

// blame takes note of a failure, unless the client has gone.
func (c nearChunks) blame(ctx context.Context, err error) error {
	if err == nil || ctx.Err() != nil {
		return err
	}
	c.copies.failed.Store(c.member, time.Now())
	return errors.Join(ErrStaleView, err)
}
