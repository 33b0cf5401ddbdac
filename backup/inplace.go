package backup

import (
	"cmp"
	"context"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// RestoreInPlace is like Restore, but for a cluster that keeps the IDs of the etcd cluster that it
// replaces. init has the cluster's ID, members and level, and RestoreInPlace adds the rest. The
// caller locks the data directory, and writes its identity file afterward. RestoreInPlace uses the
// fields File, DataDir, WALDir and Logger of cfg.
func RestoreInPlace(ctx context.Context, cfg RestoreConfig, init *kvdpb.PlacementInit, member uint64) (*Restored, error) {
	cfg.Logger, cfg.ShardBytes = cmp.Or(cfg.Logger, zap.NewNop()), DefaultShardBytes
	r, err := etcdfile.Open(cfg.File)
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }() // ignore the error: the file was only read
	s, err := cfg.survey(ctx, r)
	if err != nil {
		return nil, err
	}
	if init.Shards, err = clusterstate.FirstShards(init.Members, s.splits); err != nil {
		return nil, err
	}
	c := &clusterstate.Cluster{ID: init.ClusterId, Members: init.Members, Init: init}
	if err := cfg.initFromSnapshot(c, s); err != nil {
		return nil, err
	}
	if err := (&builder{cfg: &cfg, reader: r, survey: s, cluster: c, member: member}).fill(ctx, cfg.DataDir); err != nil {
		return nil, err
	}
	return s.restored(c, member), nil
}
