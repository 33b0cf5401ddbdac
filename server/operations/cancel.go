package operations

import (
	"context"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// cancelTimeout limits the request that cancels a member's splits.
const cancelTimeout = 2 * time.Second

// cancelSplits cancels the splits of a shard that can still be canceled, and describes them. It
// asks every member with a replica, because any of them may have been the owner.
func (o *Operations) cancelSplits(ctx context.Context, d *kvdpb.Descriptor) string {
	ctx, cancel := context.WithTimeout(ctx, cancelTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	var keys [][]byte
	for _, r := range d.Replicas {
		wg.Go(func() {
			found := o.cancelSplitsOn(ctx, r.Member, d.Shard)
			mu.Lock()
			defer mu.Unlock()
			keys = append(keys, found...)
		})
	}
	wg.Wait()
	if len(keys) == 0 {
		return ""
	}
	shown := make([]string, len(keys))
	for i, key := range keys {
		shown[i] = keyspace.Format(key)
	}
	return "split at " + strings.Join(shown, ", ")
}

func (o *Operations) cancelSplitsOn(ctx context.Context, member, shard uint64) [][]byte {
	if member == o.cfg.Member {
		return o.cfg.Manager.CancelSplits(shard)
	}
	conn, err := o.conn(member)
	if err == nil {
		var resp *kvdpb.CancelSplitsResponse
		if resp, err = kvdpb.NewShardsClient(conn).CancelSplits(ctx, &kvdpb.CancelSplitsRequest{Shard: shard}); err == nil {
			return resp.Keys
		}
	}
	// An unreachable member aborts or completes its splits on its own.
	o.cfg.Logger.Info("could not ask a member for splits to cancel", zap.Uint64("shard", shard), zap.Error(err))
	return nil
}
