package operations

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Split splits the shard that contains a user key, making key the start of the right half. It
// returns when both halves are serving. The router forwards the request to the shard's owner.
//
// If a shard already begins at key, Split fails, but the boundary counts as the operator's from
// then on.
func (o *Operations) Split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	start := keyspace.User(key)
	if d := o.placement.Map().Lookup(start); d.GetSplitAutomatically() && bytes.Equal(d.Start, start) {
		if _, err := o.update(ctx, clusterstate.Command(&kvdpb.MarkSplit{Shard: d.Shard})); err != nil {
			return nil, nil, err
		}
	}
	return o.router.Split(ctx, key)
}

// splitAtAll splits a shard automatically at encoded keys, which are in ascending order.
func (o *Operations) splitAtAll(ctx context.Context, id uint64, keys [][]byte) error {
	idle := func(d *kvdpb.Descriptor) (bool, error) { return clusterstate.Doing(o.placement.Map(), d) == "", nil }
	for _, encoded := range slices.Backward(keys) {
		key, ok := keyspace.UserKey(encoded)
		if !ok {
			return fmt.Errorf("%s is not a user key", keyspace.Format(encoded))
		}
		if err := o.await(ctx, idle, id); err != nil {
			return err
		}
		if err := o.splitAutomatically(ctx, key); err != nil {
			return err
		}
	}
	return nil
}

// splitAutomatically splits a shard, and records that the balancer may merge the halves again. If
// it is interrupted in between, the boundary stays like an operator's.
func (o *Operations) splitAutomatically(ctx context.Context, key []byte) error {
	_, right, err := o.router.Split(ctx, key)
	if err == nil && o.placement.View().Level() >= version.Level8 {
		_, err = o.update(ctx, clusterstate.Command(&kvdpb.MarkSplit{Shard: right.Shard, Automatic: true}))
	}
	return err
}
