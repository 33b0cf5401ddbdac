package admincmd

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// A store has many shards if it has more than manyShards, and more than two per member.
	manyShards = 8
	// smallShardBytes is an eighth of the smallest size at which kvd splits a shard by default.
	smallShardBytes = 64 << 20
	// sizesTimeout keeps a member that is down from delaying a split that has succeeded.
	sizesTimeout = 2 * time.Second
)

// warnOfSmallShards prints a warning if a small store has many shards. It prints nothing if a size
// is unknown.
func warnOfSmallShards(ctx context.Context, w io.Writer, admin kvdpb.ShardAdminClient) {
	ctx, cancel := context.WithTimeout(ctx, sizesTimeout)
	defer cancel()
	list, err := admin.List(ctx, &kvdpb.ShardListRequest{})
	if err != nil {
		return
	}
	size, members := int64(0), map[uint64]bool{}
	for _, shard := range list.Shards {
		if shard.SizeBytes < 0 {
			return
		}
		size += shard.SizeBytes
		for _, replica := range shard.Replicas {
			members[replica.MemberId] = true
		}
	}
	shards, enough := len(list.Shards), max(manyShards, 2*len(members))
	if shards > enough && size < int64(shards)*smallShardBytes {
		_, _ = fmt.Fprintf(w, "Warning: the store has %d shards for only %s of data. Many small shards slow down writes and use more memory. "+
			"By default, kvd splits shards automatically when they grow or are overloaded. "+
			"To return to %d shards or fewer, use `kvctl shard merge`.\n", shards, output.FormatSize(size), enough)
	}
}
