package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/watch"
)

// Cluster is what the continuous backup uses of one cluster on this member.
type Cluster struct {
	Member    uint64
	Placement *placement.Node
	Router    *router.Router
	Hub       *watch.Hub
	Leases    *lease.Manager
	Saver     *backup.Saver
	Alive     func(member uint64) bool
	Conn      func(member uint64) (grpc.ClientConnInterface, error)
	// Peers registers services on the peer port.
	Peers          grpc.ServiceRegistrar
	DataDir        string
	RequestTimeout time.Duration
	// TenantPorts is the number of ports in --tenant-ports. TenantPort returns one of them.
	TenantPorts int
	TenantPort  func(position uint32) int
	Log         *zap.Logger

	// Tenant returns the tenant's record. It is nil in the host cluster, which ignores the
	// remaining fields.
	Tenant      func() *kvdpb.Tenant
	HostCluster *placement.Node
	// FlushHost calls the host cluster's FlushForTenant.
	FlushHost func(context.Context) error
	// AwaitBase is Config.AwaitBase.
	AwaitBase func(context.Context) (done func(), err error)
	// ShareHeartbeat calls Share of the host cluster's Heartbeats.
	ShareHeartbeat func(hostTarget, name string, content []byte, stored func()) bool
}

// Backups runs the continuous backup of one cluster on this member, and serves its API.
type Backups struct {
	Archiver *Archiver
	// Heartbeats stores the heartbeats of this member's idle tenants. It is nil in a tenant.
	Heartbeats *archive.HeartbeatSharer
	c          Cluster
}

// Open creates the archiver and registers its peer service. Call it before the cluster starts.
func Open(c Cluster) *Backups {
	b := &Backups{c: c}
	var included *Included
	var awaitBase func(context.Context) (func(), error)
	var hostIncarnation func() uint64
	if b.c.Tenant != nil {
		awaitBase = b.c.AwaitBase
		included = &Included{
			Settings: b.includedSettings, Record: b.recordIncluded, HostID: b.hostBackupID,
			Share: c.ShareHeartbeat, HostTimelines: func() uint32 { return b.c.HostCluster.View().BackupTimelines() },
		}
		hostIncarnation = func() uint64 { return b.c.HostCluster.View().Incarnation }
	} else {
		keep := func() time.Duration { return clusterstate.BackupKeep(b.c.Placement.View().Settings) }
		b.Heartbeats = archive.NewHeartbeatSharer(b.openArchive, keep, b.c.Log.Named("archiver"))
	}
	b.Archiver = New(Config{
		Member: b.c.Member, View: b.c.Placement.View, Changed: b.c.Placement.Changed,
		Sequencer: b.c.Placement.SequencerMember, Alive: b.c.Alive, Conn: b.c.Conn,
		Current: func(ctx context.Context) (int64, error) {
			g, err := b.c.Placement.Current(ctx)
			return g.First, err
		},
		Oldest: b.oldestKept, Barrier: b.c.Placement.Barrier, Record: b.record, HostIncarnation: hostIncarnation,
		Watch: fromHub(b.c.Hub, b.oldestKept), Save: b.saveBase, Scan: c.Saver.Scan, AwaitBase: awaitBase, Hash: b.stateHash,
		PointsInTime: b.pointsInTime, Newest: b.newestPointInTime,
		Leases: func(ctx context.Context) ([]lease.Info, error) {
			all, _, err := b.c.Leases.List(ctx)
			return all, err
		},
		Configuration: b.backupConfiguration(), Included: included, Open: b.openArchive, Logger: b.c.Log.Named("archiver"),
	})
	kvdpb.RegisterArchiversServer(c.Peers, peerServer{Backups: b})
	return b
}

// Admin returns the API of the continuous backup.
func (b *Backups) Admin() kvdpb.BackupAdminServer { return admin{Backups: b} }

// record implements Config.Record.
func (b *Backups) record(ctx context.Context, progress *kvdpb.NoteBackup) (*kvdpb.NoteBackup, error) {
	res, err := b.c.Placement.Update(ctx, clusterstate.Command(progress))
	return cmp.Or(res.GetBackup(), &kvdpb.NoteBackup{}), err
}

// ArchiveHistory waits until the continuous backup has stored the history below a revision. It runs
// before a physical compaction discards that history, which would leave a gap in the backup.
func (b *Backups) ArchiveHistory(ctx context.Context, revision int64) error {
	v := b.c.Placement.View()
	if stored, held := v.BackupStored(); held && stored < revision && v.HistoryFloor() < revision {
		wait, cancel := context.WithTimeout(ctx, b.c.RequestTimeout)
		defer cancel()
		if err := b.Archiver.AwaitStored(wait, revision); err != nil {
			return status.Errorf(codes.FailedPrecondition, "kvd: revision %d is compacted, but its history was not discarded: %v "+
				"and would have a gap. Repeat the command when `kvctl backup status` shows no problem, or stop the backup first", revision, err)
		}
	}
	return nil
}

// pointsInTime returns the recorded times of a range of revisions.
func (b *Backups) pointsInTime(first, last int64) (some []archive.PointInTime) {
	for at := range b.c.Placement.View().Times().All() {
		if at.Revision >= first && at.Revision <= last {
			some = append(some, pointInTimeOf(at))
		}
	}
	return some
}

func (b *Backups) newestPointInTime() archive.PointInTime {
	newest, _ := b.c.Placement.View().Times().Newest()
	return pointInTimeOf(newest)
}

func pointInTimeOf(m clusterstate.PointInTime) archive.PointInTime {
	return archive.PointInTime{Revision: m.Revision, Time: time.UnixMilli(m.UnixMillis)}
}

func (b *Backups) saveBase(ctx context.Context) (*Snapshot, error) {
	f, err := b.c.Saver.Save(ctx)
	if err != nil {
		return nil, err
	}
	return &Snapshot{
		Revision: f.Revision, Size: f.Size, Alone: f.Alone, Close: f.Close,
		WriteTo: func(ctx context.Context, w io.Writer) error { return f.WriteTo(ctx, w) },
	}, nil
}

// stateHash returns the hash of the keys at a revision, which is 0 for an empty store.
func (b *Backups) stateHash(ctx context.Context, revision int64) (uint32, error) {
	h, err := b.c.Router.HashKV(ctx, revision)
	if h.Sum == router.EmptySum {
		return 0, err
	}
	return h.Sum, err
}

// openArchive opens the backup target. It rejects a target inside the data directory, which would
// be lost together with the data.
func (b *Backups) openArchive(ctx context.Context, t backuptarget.Target) (store.Store, error) {
	if t.Directory != "" {
		data, err := filepath.Abs(b.c.DataDir)
		if err != nil {
			return nil, err
		}
		if strings.HasPrefix(t.Directory+"/", data+"/") {
			return nil, fmt.Errorf("the backup target %s is inside this member's data directory", t.Directory)
		}
		if archive.IsTenantTarget(t.String()) {
			// Create only the tenant's directory and its parent. MkdirAll would also create the
			// host cluster's target directory, which must already exist.
			for _, dir := range []string{filepath.Dir(t.Directory), t.Directory} {
				if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
					return nil, err
				}
				if err := diskutil.SyncDir(filepath.Dir(dir)); err != nil {
					return nil, err
				}
			}
		}
	}
	return store.Open(ctx, t)
}

// oldestKept returns the first revision from which on the replicas have all changes.
func (b *Backups) oldestKept() int64 {
	v := b.c.Placement.View()
	if lost := v.LastLost(); lost > 0 {
		return max(v.HistoryFloor(), lost+1)
	}
	return v.HistoryFloor()
}

// progressEvery is how often the archiver requests a progress notification from its watch. It needs
// them because revisions without changes produce no events.
const progressEvery = 2 * time.Second

// fromHub implements Config.Watch with a member's watch hub. oldest returns the first revision that
// replicas retain, which may already be compacted for clients. A slow consumer catches up from
// disk.
func fromHub(hub *watch.Hub, oldest func() int64) func(context.Context, int64, func([]*mvccpb.Event, int64) error) error {
	return func(ctx context.Context, from int64, fn func([]*mvccpb.Event, int64) error) error {
		stream := hub.NewInnerStream()
		defer stream.Close()
		ctx, cancel := context.WithCancel(auth.Exempt(ctx))
		defer cancel()
		all := []byte{0}
		if err := stream.CreatePast(ctx, &etcdserverpb.WatchCreateRequest{Key: all, RangeEnd: all, StartRevision: from}, oldest()); err != nil {
			return err
		}
		asked := make(chan struct{})
		go func() {
			defer close(asked)
			for timeutil.Sleep(ctx, progressEvery) {
				if stream.Progress(ctx) != nil {
					return
				}
			}
		}()
		defer func() { <-asked }()
		defer cancel()
		err := stream.Run(ctx, func(r *watch.Response) error {
			switch {
			case r.Canceled && r.CompactRevision > 0:
				return fmt.Errorf("%w up to revision %d", ErrCompacted, r.CompactRevision)
			case r.Canceled:
				return fmt.Errorf("the watch of all keys ended: %s", r.CancelReason)
			case r.Created: // its revision does not indicate which events were delivered
				return nil
			}
			return fn(r.Events(), r.Revision)
		})
		if err == nil {
			err = errors.New("the watch of all keys ended")
		}
		return err
	}
}
