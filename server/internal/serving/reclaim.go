package serving

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/mvcc"
)

const (
	// floorTimeout bounds the wait for a new floor of history to reach this member's replicas. That
	// takes a quorum, and defragmentation must work without one.
	floorTimeout = 2 * time.Second
	floorPoll    = 10 * time.Millisecond
	// guardTimeout bounds how long the quota check, and with it a write, waits for disk space to be
	// reclaimed. The work continues in the background.
	guardTimeout = 2 * time.Second
)

// defragment serves etcd's Defragment. It is the only time at which the reported database size
// falls.
func (c *Server) defragment(ctx context.Context) error {
	defer c.storage.shown.Store(0)
	return c.freeCompacted(ctx)
}

// freeCompacted frees the disk space of everything that was compacted. If the store is close to its
// quota, that includes history that would otherwise be retained.
func (c *Server) freeCompacted(ctx context.Context) error {
	if err := c.Reclaim(ctx); err != nil {
		return err
	}
	wait, cancel := context.WithTimeout(ctx, floorTimeout)
	defer cancel()
	c.trimHistory(wait)
	for floor := c.Placement.View().HistoryFloor(); wait.Err() == nil && !c.storage.compactedTo(floor); {
		pause.For(wait, floorPoll)
	}
	return c.Reclaim(ctx)
}

// briefly adapts a way to free space to the quota check, which cannot wait long.
func (c *Server) briefly(free func(context.Context) error) func() {
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), guardTimeout)
		defer cancel()
		if err := free(ctx); err != nil && ctx.Err() == nil {
			c.Log.Warn("could not reclaim disk space", zap.Error(err))
		}
	}
}

// shrink makes the store as small as it can be: it also flushes the memtables, which compresses
// their rows.
func (c *Server) shrink(ctx context.Context) error {
	for _, store := range c.storage.stores() {
		if err := store.Flush(); err != nil && !errors.Is(err, mvcc.ErrClosed) {
			c.Log.Warn("could not flush a memtable", zap.Error(err))
		}
	}
	return c.freeCompacted(ctx)
}
