package simulation

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/feature/archive"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// conflictText is part of the problem that members report while a clone shares their backup.
const conflictText = "ran at the same time"

// toggleClone starts or discards a clone: a copy of one member's disk that runs with
// --force-new-cluster. It reaches the backup storage, but not the members. The model ignores the
// clone's changes, so the round fails if the rebuild brings back any of them.
func (r *rebuildRound) toggleClone() {
	if r.clone != nil {
		r.discardClone()
	} else if r.stoppedAt.IsZero() {
		r.startClone()
	}
}

func (r *rebuildRound) startClone() {
	r.awaitBackup()
	time.Sleep(time.Second) // a follower may still be syncing its log
	source, clone := pick(r.rng, r.members), r.newMember()
	r.Note("FAULT %s starts as a clone of %s", clone.Name, source.Name)
	r.Counts["clones"]++
	clone.Disk = source.Disk.Snapshot()
	clone.Flags = append(slices.Clone(source.Flags), "--name="+source.Name, "--initial-cluster="+source.Name+"="+clone.PeerURL(), "--force-new-cluster")
	r.setLinks(clone, r.members, whole.Link{Cut: true}, whole.Link{Cut: true})
	clone.Start()
	clone.cli, r.clone = r.connect(clone.ClientURL(), ""), clone
	r.writeInClone(r.stores())
	r.until(recoveryTimeout, "the idle cluster reports its clone", func(context.Context) error {
		for _, m := range r.backupState().Members {
			if report := m.Report.GetArchiver(); strings.Contains(report.GetProblem(), conflictText) {
				r.line = report.Line
				return nil
			}
		}
		return errors.New("no member reports it")
	})
}

// writeInClone changes the clone's copies of the stores, and waits until they are backed up.
func (r *rebuildRound) writeInClone(stores []*storeModel) {
	fleet := tenantclient.New(r.clone.cli.ActiveConnection(), recoveryTimeout)
	for _, s := range stores {
		r.until(completionTimeout, "the clone backs up "+s.String(), func(ctx context.Context) error {
			return fleet.In(ctx, s.name, func(ctx context.Context, conn tenantclient.Conn) error {
				if _, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("clone")}); err != nil {
					return err
				}
				return errorOf(kvdpb.NewBackupAdminClient(conn).Flush(ctx, &kvdpb.BackupFlushRequest{Included: s != r.host}))
			})
		})
	}
}

// discardClone ends the clone, checks that a restore asks for the timeline, and answers.
func (r *rebuildRound) discardClone() {
	r.repairStorage()
	if r.rng.IntN(2) == 0 {
		r.writeInClone([]*storeModel{r.host}) // the clone has the newest file
	}
	r.Note("HEAL the clone is discarded")
	r.clone.PowerOff()
	_ = r.clone.cli.Close()
	r.clone = nil
	r.expectConflict("backup restore", r.invoke(&interruption{}, func(ctx context.Context, v invocation) error {
		b, err := v.open(ctx, backupclient.Selection{})
		if err != nil {
			return err
		}
		return errorOf(b.Resolve(ctx, archive.Point{}))
	}))
	r.must("backup prefer", r.persist("backup prefer", 0, len(r.stores()), func(ctx context.Context, v invocation) error {
		b, err := v.open(ctx, backupclient.Selection{Timeline: r.line})
		if err != nil {
			return err
		}
		return b.Prefer(ctx, v.say)
	}))
}

func (r *rebuildRound) expectConflict(what string, err error) {
	if !errors.Is(err, backupclient.ErrConflict) {
		r.Fail("%s does not report the clone's timeline: %v", what, err)
	}
}
