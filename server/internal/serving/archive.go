package serving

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

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/store"
	"github.com/kvd-io/kvd/backup/archive/target"
	"github.com/kvd-io/kvd/internal/durable"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/server/archiver"
	"github.com/kvd-io/kvd/version"
)

// openArchiver makes what writes the continuous backup.
func (c *Server) openArchiver() {
	var included *archiver.Included
	if s := c.tenant; s != nil {
		included = &archiver.Included{Settings: s.includedSettings, Note: s.noteIncluded, Claim: s.claimIncluded}
	}
	c.archiver = archiver.New(archiver.Config{
		Member: c.Identity.Member, View: c.Placement.View, Changed: c.Placement.Changed, Sequencer: c.Placement.SequencerMember, Alive: c.Alive,
		Conn: c.Conn,
		Current: func(ctx context.Context) (int64, error) {
			g, err := c.Placement.Current(ctx)
			return g.First, err
		},
		Oldest: c.oldestKept, Note: c.Placement.NoteBackup, Claim: c.claimBackup,
		Watch: archiver.FromHub(c.Hub, c.oldestKept), Save: c.saveBase, Hash: c.stateHash, Moments: c.momentsOf, Newest: c.newestMoment,
		Leases: func(ctx context.Context) ([]lease.Info, error) {
			all, _, err := c.Leases.List(ctx)
			return all, err
		},
		Configuration: c.backupConfiguration(), Included: included, Open: c.openArchive, Logger: c.Log.Named("archiver"),
	})
	c.BeforeForget(c.archiveHistory)
	c.OnLeasesChanged(c.archiver.LeasesChanged)
	c.archiver.Register(c.Mesh.Registrar())
}

// claimBackup implements archiver.Config.Claim.
func (c *Server) claimBackup(ctx context.Context, id uint64, lines uint32) (*kvdpb.NoteBackup, error) {
	if c.Placement.View().Level() < version.Level5 {
		return nil, nil
	}
	res, err := c.Placement.Update(ctx, clusterstate.Command(&kvdpb.NoteBackup{Id: id, Lines: lines}))
	return cmp.Or(res.GetBackup(), &kvdpb.NoteBackup{}), err
}

// archiveHistory has the continuous backup store the history below a revision before a physical
// compaction discards it, because the backup would otherwise have a gap.
func (c *Server) archiveHistory(ctx context.Context, revision int64) error {
	v := c.Placement.View()
	if stored, held := v.BackupStored(); held && stored < revision && v.HistoryFloor() < revision {
		wait, cancel := context.WithTimeout(ctx, c.Config.RequestTimeout())
		defer cancel()
		if err := c.archiver.AwaitStored(wait, revision); err != nil {
			return status.Errorf(codes.FailedPrecondition, "kvd: revision %d is compacted, but its history was not discarded: %v "+
				"and would have a gap. Repeat the command when `kvctl backup status` shows no problem, or stop the backup first", revision, err)
		}
	}
	return nil
}

// momentsOf are those that the cluster has noted of some revisions.
func (c *Server) momentsOf(first, last int64) (some []archive.Moment) {
	for at := range c.Placement.View().Times().All() {
		if at.Revision >= first && at.Revision <= last {
			some = append(some, momentOf(at))
		}
	}
	return some
}

func (c *Server) newestMoment() archive.Moment {
	newest, _ := c.Placement.View().Times().Newest()
	return momentOf(newest)
}

func momentOf(m clusterstate.Moment) archive.Moment {
	return archive.Moment{Revision: m.Revision, Time: time.UnixMilli(m.UnixMillis)}
}

func (c *Server) saveBase(ctx context.Context) (*archiver.Snapshot, error) {
	f, err := c.backup.Save(ctx)
	if err != nil {
		return nil, err
	}
	return &archiver.Snapshot{
		Revision: f.Revision, Size: f.Size, Alone: f.Alone, Close: f.Close,
		WriteTo: func(ctx context.Context, w io.Writer) error { return f.WriteTo(ctx, w) },
	}, nil
}

// stateHash is the plain sum, without the number that stands for an empty store.
func (c *Server) stateHash(ctx context.Context, revision int64) (uint32, error) {
	h, err := c.Router.HashKV(ctx, revision)
	if h.Sum == router.EmptySum {
		return 0, err
	}
	return h.Sum, err
}

// openArchive opens the storage of the backup. A copy on the disk that it shall replace is none,
// and what lies in the data directory is the member's own.
func (c *Server) openArchive(ctx context.Context, t target.Target) (store.Store, error) {
	if t.Directory != "" {
		data, err := filepath.Abs(c.Config.DataDir)
		if err != nil {
			return nil, err
		}
		if strings.HasPrefix(t.Directory+"/", data+"/") {
			return nil, fmt.Errorf("the backup target %s is inside this member's data directory", t.Directory)
		}
		if archive.IsTenantTarget(t.String()) {
			// Not MkdirAll: the host cluster's target itself must exist.
			for _, dir := range []string{filepath.Dir(t.Directory), t.Directory} {
				if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
					return nil, err
				}
				if err := durable.SyncDir(filepath.Dir(dir)); err != nil {
					return nil, err
				}
			}
		}
	}
	return store.Open(ctx, t)
}

// oldestKept is the first revision whose changes replicas still have.
func (c *Server) oldestKept() int64 { return c.Placement.View().HistoryFloor() }
