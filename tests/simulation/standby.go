package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// following simulates a standby whose members follow the scenario's cluster, the source.
type following struct {
	*spread
	source  *member
	standby *round
	model   sourceModel
	lease   clientv3.LeaseID
	// began is when the backup had its first snapshot.
	began time.Time
}

// followSource writes to the source while members crash, links fail and the source compacts. It
// then restores the source from an older disk image. Every state of the standby and of its backup
// must equal one revision of the source before the restore.
func followSource(s *spread) {
	x := &following{spread: s, source: s.members[0]}
	x.write(clientv3.OpPut("precious", "1"))
	for range s.rng.IntN(20) {
		x.change()
	}
	if s.rng.IntN(2) == 0 {
		x.compact()
	}
	x.startStandby()
	s.working.Go(x.observe)
	x.awaitCurrent()
	x.standby.shareDirectory("backup")
	x.standby.chooseBackupFormat()
	x.standby.changeSetting("backup-target", backupTarget)
	x.flushBackup()
	x.began = time.Now()
	image := x.source.Disk.Snapshot()
	for range 3 {
		x.episode()
	}
	x.write(clientv3.OpDelete("precious"))
	last := x.awaitCurrent()
	x.flushBackup()
	x.checkHistory(last)

	s.Note("FAULT the source is restored")
	x.setSourceLink(whole.Link{Cut: s.rng.IntN(4) > 0})
	x.source.Kill()
	x.source.Disk = image
	s.awaitReady("after the restore")
	x.model.frozen = true
	for range s.rng.IntN(30) {
		x.change()
	}
	if s.rng.IntN(2) == 0 {
		x.compact()
	}
	x.setSourceLink(whole.Link{})
	r := x.awaitReport("the standby notices the restore", func(r *kvdpb.StandbyReport) bool { return r.Phase == "diverged" })
	if r.Revision < last {
		s.Fail("the standby went back from revision %d to %d", last, r.Revision)
	}
	close(s.stop)
	s.working.Wait()
	x.flushBackup()
	x.checkHistory(last)
	x.checkBackup(last)
}

func (x *following) startStandby() {
	flags := []string{"--standby-of=" + x.source.ClientURL()}
	x.standby = &round{World: x.World, rng: x.newRand(), plan: &plan{
		seed: x.seed, initialMembers: pick(x.rng, []int{1, 3}), splitKeys: pick(x.rng, [][]string{nil, {"k3", "k6"}}),
		features: []feature{{flags: func(*member) []string { return flags }}},
	}}
	x.OnExit = func(m *whole.Machine, err error) {
		x.exited(m, err)
		x.standby.exited(m, err)
	}
	x.standby.startCluster()
}

// episode changes the source during one fault.
func (x *following) episode() {
	victim := pick(x.rng, x.standby.members)
	if leader := x.standby.sequencer(); leader != nil && x.rng.IntN(2) == 0 {
		victim = leader
	}
	x.changeFor(upTo(x.rng, time.Second))
	faults := map[string]func(){
		"kill":      victim.Kill,
		"power-off": victim.PowerOff,
		"pause":     victim.Pause,
		"partition": func() {
			x.standby.setLinks(victim, x.standby.others(victim), whole.Link{Cut: true}, whole.Link{Cut: true})
		},
		"source-cut": func() { x.setSourceLink(whole.Link{Cut: true}) },
		"kvctl-vanishes": func() {
			x.until(recoveryTimeout, "taking over the session", func(ctx context.Context) error {
				admin := kvdpb.NewStandbyAdminClient(victim.cli.ActiveConnection())
				now, err := admin.Status(ctx, &kvdpb.StandbyStatusRequest{})
				if err == nil {
					_, err = admin.Follow(ctx, &kvdpb.StandbyFollow{Source: now.Standby.Source, Name: now.Standby.Name, Feeder: 1})
				}
				return err
			})
		},
		"source-killed": func() {
			x.source.Kill()
			x.awaitReady("after a crash of the source")
		},
	}
	name := pick(x.rng, []string{"kill", "power-off", "pause", "partition", "source-cut", "source-cut", "source-killed", "kvctl-vanishes"})
	x.Note("FAULT %s (%s)", name, victim.Name)
	faults[name]()
	x.changeFor(pick(x.rng, []time.Duration{time.Second, 3 * time.Second, 12 * time.Second}))
	if x.rng.IntN(3) > 0 {
		x.compact()
	}
	x.setSourceLink(whole.Link{})
	x.standby.heal()
	if x.rng.IntN(3) == 0 { // try to interrupt the second copy
		exact := x.model.last
		_ = retry(3*time.Second, func(ctx context.Context) error { return x.awaitCopy(ctx, exact) })
		victim.Kill()
		x.change()
		x.compact()
	}
	x.standby.awaitReady("after a fault")
	if x.rng.IntN(3) > 0 {
		x.awaitCurrent()
	}
}

// awaitCopy returns once the standby has begun a copy up to a revision, or has reached it.
func (x *following) awaitCopy(ctx context.Context, revision int64) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for {
		now, err := kvdpb.NewStandbyAdminClient(x.standby.members[0].cli.ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
		if err != nil || now.Standby.Copied != 0 || now.Reached >= revision {
			return err
		}
	}
}

func (x *following) setSourceLink(l whole.Link) { x.setLinks(x.source, x.standby.members, l, l) }

func (x *following) changeFor(d time.Duration) {
	for end := x.Now() + d; x.Now() < end; time.Sleep(upTo(x.rng, d/8)) {
		x.change()
	}
}

// change writes to several shards of the source, or ends a lease.
func (x *following) change() {
	if x.lease != 0 && x.rng.IntN(4) == 0 {
		x.until(recoveryTimeout, "revoking a lease", func(ctx context.Context) error {
			if _, err := x.source.cli.Revoke(ctx, x.lease); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
				return err
			}
			return nil
		})
		x.lease = 0
	} else if x.lease == 0 || x.model.frozen {
		x.until(recoveryTimeout, "granting a lease", func(ctx context.Context) error {
			granted, err := x.source.cli.Grant(ctx, 3600)
			if err == nil {
				x.lease = granted.ID
			}
			return err
		})
	}
	var ops []clientv3.Op
	for _, i := range x.rng.Perm(9)[:1+x.rng.IntN(3)] {
		key, value := fmt.Sprint("k", i), fmt.Sprint(x.rng.Int64())
		leased := clientv3.OpPut(key, value, clientv3.WithLease(x.lease))
		ops = append(ops, pick(x.rng, []clientv3.Op{clientv3.OpPut(key, value), leased, clientv3.OpDelete(key)}))
	}
	x.write(ops...)
}

// write applies operations at the source, and brings the model up to date.
func (x *following) write(ops ...clientv3.Op) {
	w := sourceWrite{began: time.Now()}
	x.until(recoveryTimeout, "writing to the source", func(ctx context.Context) error {
		resp, err := x.source.cli.Txn(ctx).Then(append(ops, clientv3.OpPut("written", w.began.String()))...).Commit()
		if err == nil {
			w.revision, w.ended = resp.Header.Revision, time.Now()
		}
		return err
	})
	x.until(recoveryTimeout, "reading the source's events", func(ctx context.Context) error { return x.model.read(ctx, x.source.cli, w) })
}

func (x *following) compact() {
	x.change()
	revision := x.model.newest - x.rng.Int64N(2)
	x.Note("the source compacts at revision %d", revision)
	x.until(recoveryTimeout, "compacting the source", func(ctx context.Context) error {
		if _, err := x.source.cli.Compact(ctx, revision); !errors.Is(err, rpctypes.ErrCompacted) {
			return err
		}
		return nil
	})
}

func (x *following) awaitReport(what string, holds func(*kvdpb.StandbyReport) bool) (r *kvdpb.StandbyReport) {
	x.until(completionTimeout, what, func(ctx context.Context) error {
		s, err := x.status(ctx, x.standby.members[0])
		if r = s.GetStandby(); r.GetPhase() == "diverged" && !x.model.frozen {
			x.Fail("the standby stopped without a reason: %v", r)
		}
		x.checkSeen()
		if err == nil && !holds(r) {
			err = fmt.Errorf("the report is %v", r)
		}
		return err
	})
	return r
}

// awaitCurrent waits until the standby has all writes and no open gap, and returns their revision.
func (x *following) awaitCurrent() int64 {
	x.awaitReport("the standby catches up", func(r *kvdpb.StandbyReport) bool {
		return r.Revision >= x.model.last && r.LagMs >= 0 && (len(r.Gaps) == 0 || r.Gaps[len(r.Gaps)-1].UntilMs != 0)
	})
	return x.model.last
}

func (x *following) flushBackup() {
	x.until(completionTimeout, "flushing the backup", func(ctx context.Context) error {
		_, err := kvdpb.NewBackupAdminClient(x.standby.members[0].cli.ActiveConnection()).Flush(ctx, &kvdpb.BackupFlushRequest{})
		return err
	})
}
