package serving

import (
	"context"
	"path/filepath"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/version"
)

// openBackup makes what saves snapshots of the whole store on this member, and
// serves the replicas here to other members that do.
func (c *Server) openBackup() error {
	saver, err := backup.New(backup.Config{
		Member: c.Identity.Member, Dir: filepath.Join(c.Dir, "backup"), Cluster: backupCluster{c.Placement, c}, Replicas: soundReplicas{c},
		Alone:          func() bool { return c.API.Alone() },
		Alarms:         func() []*pb.AlarmMember { return api.AlarmMembers(c.Placement.StandingAlarms()) },
		ClusterVersion: version.Cluster(), Logger: c.Log.Named("backup"),
	})
	if err != nil {
		return err
	}
	c.backup = saver
	saver.Register(c.Mesh.Registrar())
	c.openArchiver()
	return nil
}

// soundReplicas are this member's, but for those that were found to differ from the
// others: what they hold must not get into a snapshot.
type soundReplicas struct{ c *Server }

func (s soundReplicas) Replica(id uint64) (*shard.Replica, bool) {
	if s.c.Fenced(id) {
		return nil, false
	}
	return s.c.Manager.Replica(id)
}

// backupCluster is this member in the words of package backup.
type backupCluster struct {
	*placement.Node
	c *Server
}

func (b backupCluster) Resolve(ctx context.Context, rev int64, shards []uint64, answer func(shard.Resolved)) {
	b.c.Router.Resolve(ctx, rev, shards, answer)
}

func (b backupCluster) Barrier(ctx context.Context) error { return b.c.Placement.Barrier(ctx) }

func (b backupCluster) Conn(member uint64) (grpc.ClientConnInterface, error) {
	return b.c.Conn(member)
}

var (
	_ backup.Cluster  = backupCluster{}
	_ backup.Replicas = soundReplicas{}
)
