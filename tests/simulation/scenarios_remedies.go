package simulation

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap/zapcore"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// restoreWhileAnotherLags restores one member from an old disk snapshot, and starts it together
// with an intact member that was down and so also lacks the newer writes. These two members connect
// to each other first. Only the restored member may exit.
func restoreWhileAnotherLags(s *spread) {
	v, current, lagging, restored := newVolumes(s), s.members[0], s.members[1], s.members[2]
	v.write()
	lagging.Kill()
	image, newest := v.writeAndSnapshot(), v.writeAndSnapshot()
	v.restore(image, restored)
	slow := whole.Link{Delay: 20 * time.Millisecond}
	s.setLinks(current, s.others(current), slow, slow)
	lagging.Start()
	v.expectRejected([]*member{restored})
	v.expectValue(newest.value, []*member{current, lagging})
}

// forceFromLaggingImage runs --force-new-cluster on a member's disk snapshot that has only part of
// a cross-shard transaction, because one of the member's replicas was lagging. The member then logs
// a recommended "kvctl undo" command. Running that undo must restore a consistent state.
func forceFromLaggingImage(s *spread) {
	v, survivor := newVolumes(s), s.members[2]
	complete := v.writeAndSnapshot()
	s.Network.Set(s.members[1].Machine, survivor.Machine, whole.Link{Delay: 400 * time.Millisecond})
	v.write()
	time.Sleep(50 * time.Millisecond)
	partial := v.snapshot("")
	s.setLinks(survivor, s.members, whole.Link{}, whole.Link{})
	var advised int64
	s.OnWarning = func(_ zapcore.Entry, fields []zapcore.Field) {
		for _, f := range fields {
			_, _ = fmt.Sscanf(f.String, "kvctl undo '' --prefix --to-rev %d", &advised) // ignore the error: only one log field has this format
		}
	}
	v.restore(complete, s.members...)
	v.forceNewCluster(survivor, complete.value)
	if advised != 0 {
		s.Fail("the log advises revision %d although no transaction is partial", advised)
	}

	v.restore(partial, survivor)
	survivor.Start()
	v.expectPartial(survivor)
	if advised == 0 {
		s.Fail("the log does not report the partial transaction")
	}
	v.undo(survivor, advised)
	v.expectValue(complete.value, []*member{survivor})
}

// salvageVolumes tests the recovery procedure in docs/recovery.md for the case that the members'
// disk snapshots were taken at different times, and no member has a replica of every shard.
func salvageVolumes(s *spread) {
	v := newVolumes(s)
	complete := v.writeAndSnapshot()
	time.Sleep(15 * time.Second)
	before := time.Now().Add(-10 * time.Second)
	images, order := v.snapshotsUnderLoad(), s.rng.Perm(len(s.members))
	for i, n := range order {
		v.restore(images[i], s.members[n])
	}
	for _, n := range slices.Backward(order) {
		s.members[n].Flags = append(s.members[n].Flags, "--unsafe-no-fsync")
		s.members[n].Start()
		time.Sleep(10 * time.Second)
	}
	newest := s.members[order[len(order)-1]]
	v.expectPartial(newest)
	var moment *kvdpb.HistoryResolveResponse
	s.eventually("the time is resolved", func(ctx context.Context) (err error) {
		moment, err = kvdpb.NewHistoryClient(newest.cli.ActiveConnection()).Resolve(ctx,
			&kvdpb.HistoryResolveRequest{Moment: &kvdpb.HistoryResolveRequest_UnixMillis{UnixMillis: before.UnixMilli()}})
		return err
	})
	v.undo(newest, moment.Moments[0].Revision)
	s.eventually("a snapshot is saved", func(ctx context.Context) error { return s.save(ctx, newest) })
	for _, m := range s.members {
		m.Kill()
	}

	m := &member{Machine: s.AddMachine()}
	err := m.Exec(func(root string) error {
		err := os.WriteFile(root+"/snapshot.db", s.snapshots[0].content, 0o600)
		if err == nil {
			_, err = backup.Restore(context.Background(), backup.RestoreConfig{
				File: root + "/snapshot.db", Name: m.Name, DataDir: root + "/data", BumpRevision: 1e9,
				InitialCluster: m.Name + "=" + m.PeerURL(), InitialClusterToken: "salvaged", PeerURLs: []string{m.PeerURL()},
			})
		}
		return err
	})
	if err != nil {
		s.Fail("restoring the salvaged snapshot: %v", err)
	}
	m.cli = s.connect(m.ClientURL(), "")
	v.expectValue(complete.value, []*member{m})
}

// expectPartial checks that the member has only part of a cross-shard transaction, which is the
// state that the scenario needs in order to test the repair.
func (v *volumes) expectPartial(m *member) {
	v.eventually(m.Name+" serves", func(ctx context.Context) error {
		got, err := m.cli.Get(ctx, "k", clientv3.WithPrefix())
		if err != nil {
			return err
		}
		values := map[string]bool{}
		for _, kv := range got.Kvs {
			values[string(kv.Value)] = true
		}
		if len(values) < 2 {
			v.Fail("no transaction is partial: %s", describe(got.Kvs))
		}
		return nil
	})
}

func (v *volumes) undo(m *member, revision int64) {
	v.eventually(fmt.Sprint("all keys are back at revision ", revision), func(ctx context.Context) error {
		undo := kvdpb.NewUndoClient(m.cli.ActiveConnection())
		plan, err := undo.Plan(ctx, &kvdpb.UndoRequest{To: revision})
		if err != nil {
			return err
		}
		progress, err := undo.Write(ctx, &kvdpb.UndoRequest{To: revision, Until: plan.Until})
		if err != nil {
			return err
		}
		return receiveAll(progress.Recv, func(*kvdpb.UndoProgress) {})
	})
}
