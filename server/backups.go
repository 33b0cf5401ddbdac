package server

import (
	"context"
	"path/filepath"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/archive/archiver"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/crossshard"
)

// This file connects packages backup and feature/archive/archiver with one cluster. It holds only
// the wiring, and hides replicas that have diverged.

// clusterBackups saves snapshots and writes the continuous backup.
type clusterBackups struct {
	*archiver.Backups
	Saver      *backup.Saver
	c          *cluster.Cluster
	quorumLost atomic.Bool
}

// openBackups creates the backup components. It must be called before the cluster starts.
func openBackups(c *cluster.Cluster) (*clusterBackups, error) {
	b := &clusterBackups{c: c}
	from := backupSource{Node: c.Placement, Member: c, c: c}
	saver, err := backup.New(backup.Config{
		Member: c.Identity.Member, Dir: filepath.Join(c.Dir, "backup"), Cluster: from, Replicas: from,
		Alarms: func() []*pb.AlarmMember { return api.AlarmMembers(c.Placement.ActiveAlarms()) },
		Alone:  b.alone, SpareBytes: c.Host.SpareBytes, Logger: c.Log.Named("backup"),
		Connected: c.ConnectedMembers,
	})
	if err != nil {
		return nil, err
	}
	saver.Register(c.Mesh.Registrar())
	b.Saver = saver
	b.Backups = archiver.Open(archiver.Cluster{
		Member: c.Identity.Member, Placement: c.Placement, Router: c.Router, Hub: c.Hub, Leases: c.Leases, Saver: saver,
		Alive: c.Alive, Conn: c.Conn, Peers: c.Mesh.Registrar(), DataDir: c.Config.DataDir, RequestTimeout: c.Config.RequestTimeout(),
		TenantPorts: c.Config.Tenants.Ports(), TenantPort: c.Config.Tenants.Port, Log: c.Log,
		Tenant: c.Tenant, HostCluster: c.HostCluster, AwaitBase: c.Host.Snapshots.Acquire,
		FlushHost:      func(ctx context.Context) error { return c.Host.FlushBackup(ctx) },
		ShareHeartbeat: c.Host.ShareHeartbeat,
	})
	c.BeforeForget(b.ArchiveHistory)
	c.OnLeasesChanged(b.Archiver.LeasesChanged)
	if c.Tenant == nil {
		c.Host.FlushBackup, c.Host.ShareHeartbeat = b.FlushForTenant, b.Heartbeats.Share
	}
	return b, nil
}

// alone reports whether quorum is lost, so that a snapshot has to be made from this member's local
// replicas only.
func (b *clusterBackups) alone() bool {
	return b.quorumLost.Load() && b.c.Placement.SequencerMember() == 0
}

// Feature returns the API and the background work of the continuous backup.
func (b *clusterBackups) Feature() feature.Feature {
	f := archiver.NewService(b.Admin())
	f.Periodic, f.OnQuorum = []feature.Loop{b.Archiver.Run}, b.quorumLost.Store
	if b.Heartbeats != nil {
		f.Periodic = append(f.Periodic, b.Heartbeats.Run)
	}
	return f
}

// backupSource implements backup.Cluster and backup.Replicas.
type backupSource struct {
	*placement.Node
	crossshard.Member
	c *cluster.Cluster
}

// Replica returns the local replica of a shard. It hides a replica that has diverged, so that its
// data cannot get into a snapshot.
func (s backupSource) Replica(id uint64) (*shard.Replica, bool) {
	if s.c.Quarantined(id) {
		return nil, false
	}
	return s.c.Manager.Replica(id)
}

func (s backupSource) Resolve(ctx context.Context, rev int64, shards []uint64, answer func(shard.Resolved)) {
	s.c.Router.Resolve(ctx, rev, shards, answer)
}

func (s backupSource) Conn(member uint64) (grpc.ClientConnInterface, error) { return s.c.Conn(member) }

// LogEnd implements backup.Replicas.
func (s backupSource) LogEnd(shard, replica, applied uint64) (term, index uint64, _ error) {
	return s.c.Groups.Raft.LogEnd(s.c.Groups.ID(shard), replica, applied)
}

// Unapplied implements backup.Replicas.
func (s backupSource) Unapplied(shard, replica, applied uint64, fn func(cmd []byte) error) error {
	return s.c.Groups.Raft.Unapplied(s.c.Groups.ID(shard), replica, applied, fn)
}

// Engine implements backup.Replicas.
func (s backupSource) Engine() *mvcc.Engine { return s.c.Host.Engine }
