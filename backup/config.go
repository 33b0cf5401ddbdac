package backup

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/store/crossshard"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Cluster gives a Saver access to the rest of the cluster.
type Cluster interface {
	// Current gets the current revision from the sequencer; see ownership.Sequencer.
	Current(ctx context.Context) (ownership.Grant, error)
	// Barrier waits until this member has applied everything that the placement group had committed
	// at the time of the call.
	Barrier(ctx context.Context) error
	// View returns the cluster state that this member has applied.
	View() *clusterstate.View
	// Resolve asks each shard's owner for a Raft index at which all writes up to rev are applied.
	// It calls answer, from any goroutine, for each shard whose owner responds.
	Resolve(ctx context.Context, rev int64, shards []uint64, answer func(shard.Resolved))
	// Conn returns the gRPC connection for bulk transfers to a member.
	Conn(member uint64) (grpc.ClientConnInterface, error)
}

// Replicas are the replicas on this member.
type Replicas interface {
	// Replica returns the running replica of a shard; ok is false if there is none.
	Replica(shard uint64) (r *shard.Replica, ok bool)
	crossshard.Member
	// LogEnd and Unapplied are the methods of multiraft.Host, for the shards of this cluster.
	LogEnd(shard, replica, applied uint64) (term, index uint64, _ error)
	Unapplied(shard, replica, applied uint64, fn func(cmd []byte) error) error
	// Engine returns the engine of the replicas' stores.
	Engine() *mvcc.Engine
}

// Config configures a Saver.
type Config struct {
	// Member is this member's id.
	Member uint64
	// Dir holds temporary files. It must not be shared, because New deletes its contents.
	Dir      string
	Cluster  Cluster
	Replicas Replicas
	// Alone reports whether this member has lost the quorum, in which case it saves the best
	// surviving replicas.
	Alone func() bool
	// SpareBytes returns the disk space that temporary files may still use.
	SpareBytes func() int64
	// Alarms returns the active alarms.
	Alarms func() []*etcdserverpb.AlarmMember
	Logger *zap.Logger
}
