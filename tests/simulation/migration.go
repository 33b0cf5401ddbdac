package simulation

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// migration simulates a migration from the scenario's cluster (the source) to a second cluster (the
// destination). It runs the kvctl commands of docs/migration.md, and interrupts them at random
// RPCs.
type migration struct {
	*spread
	migrationVariant
	// rival is the second standby, or nil.
	dest, rival *round
	// destRoles lists the roles that a destination with its own users must have.
	destRoles []string
	// avoided, if set, is a member that the kvctl commands do not connect to.
	avoided *member
	// commands lists all kvctl commands that were started, oldest first.
	commands []*migrateCommand
	// aftermath lets the test wait until the effects of a command's interruption are over. These
	// effects are member faults and delayed requests.
	aftermath sync.WaitGroup
	// began is set once the destination has become a standby. switchedAt is the time at which the
	// operator learned that the cutover had succeeded, or 0 before that.
	began      bool
	switchedAt time.Duration
	// compacted is the highest revision at which the source may have been compacted.
	compacted int64
	writes    []acknowledgedWrite
}

// newMigration starts the standbys and the clients.
func newMigration(s *spread, variant migrationVariant) *migration {
	x := &migration{spread: s, migrationVariant: variant}
	s.OnExit = x.exited
	x.prepareClusters()
	x.startClients()
	time.Sleep(upTo(s.rng, 2*time.Second))
	return x
}

func migrateWithInterruptions(s *spread) {
	x := newMigration(s, newMigrationVariant(s.rng))
	if x.rival != nil {
		x.rehearse()
	}
	x.replicate(s.rng.IntN(3))
	if x.rival != nil && s.rng.IntN(3) == 0 {
		x.raceToCutOver()
	}
	x.addDestinationRole()
	for interruptions := 1 + s.rng.IntN(2); !x.cutOver(interruptions > 0); interruptions-- {
		x.runRival()
		if migrateclient.Replaced(x.standbyStatus()) != nil {
			continue
		}
		choice := s.rng.IntN(3)
		if choice == 0 {
			x.abort(s.rng.IntN(2))
		}
		if choice <= 1 {
			x.replicate(s.rng.IntN(2))
		}
	}
	x.moveClientsAndCheck()
	x.repeatFinished(x.dest, "start", "switch", "abort")
	x.runRival()
	if x.rollsBack {
		x.rollBack()
	}
	x.checkSecured()
}

// missCutover pauses a member of the source cluster for the whole cutover. When the member resumes,
// it receives writes, a read and a keep-alive before it has applied the fence, the alarm that
// blocks writes on the source. It must acknowledge none of them.
func missCutover(s *spread) {
	x := newMigration(s, migrationVariant{})
	paused := s.members[2]
	x.avoided = paused
	x.replicate(0)
	var lease *clientv3.LeaseGrantResponse
	s.must("renewing a lease", func(ctx context.Context) (err error) {
		if lease, err = paused.cli.Grant(ctx, 60); err == nil {
			_, err = paused.cli.KeepAliveOnce(ctx, lease.ID)
		}
		return err
	})
	paused.Suspend()
	time.Sleep(3 * time.Second) // wait until the other members own the paused member's shards
	x.cutOver(false)
	for _, key := range s.keys {
		s.working.Go(func() {
			if within(stragglerDelay, func(ctx context.Context) error { _, err := paused.cli.Put(ctx, key, "late"); return err }) == nil {
				s.Fail("an acknowledged write is lost: %s accepted it after the cutover", paused.Name)
			}
		})
	}
	s.working.Go(func() {
		if within(stragglerDelay, func(ctx context.Context) error { _, err := paused.cli.KeepAliveOnce(ctx, lease.ID); return err }) == nil {
			s.Fail("%s renewed a lease after the cutover", paused.Name)
		}
	})
	s.working.Go(func() {
		if within(stragglerDelay, func(ctx context.Context) error { _, err := paused.cli.Get(ctx, s.keys[0]); return err }) == nil {
			s.Fail("%s served a linearizable read after the cutover", paused.Name)
		}
	})
	time.Sleep(100 * time.Millisecond)
	// Stall the member's incoming Raft messages, so that it receives the client requests before it
	// learns of the cutover.
	s.setLinks(paused, s.others(paused), whole.Link{}, stalled(whole.RaftConns))
	paused.Resume()
	time.Sleep(upTo(s.rng, 2*time.Second))
	s.heal()
	x.moveClientsAndCheck()
}

// moveClientsAndCheck ends a migration scenario after the cutover. It lets all clients move to the
// destination, stops them, and checks both clusters.
func (x *migration) moveClientsAndCheck() {
	x.switchedAt = x.Now()
	x.recoverClusters()
	time.Sleep(stragglerDelay + time.Second)
	close(x.stop)
	x.working.Wait()
	x.checkMigrated()
}

// replicate repeats `kvctl migrate start` until the standby has finished its initial copy and
// follows the source. It leaves the last command running. The argument is the number of attempts
// that the simulator interrupts on purpose.
func (x *migration) replicate(interruptions int) {
	for ; ; interruptions-- {
		x.changeSource()
		following := make(chan struct{})
		reached := sync.OnceFunc(func() { close(following) })
		c := x.run(x.dest, "start", x.newInterruption(interruptions > 0, "", 30), func(ctx context.Context, c *migrateCommand) error {
			replicator, err := c.attach(func(p migrateclient.Progress) {
				if p.Phase == migrateclient.Following {
					reached()
				}
			})
			if err != nil {
				return err
			}
			return replicator.Run(ctx)
		})
		x.await(c, following)
		time.Sleep(upTo(x.rng, 1500*time.Millisecond))
		x.recoverClusters()
		if !c.ended {
			x.began = true
			x.checkSecured()
			return
		}
	}
}

// changeSource sometimes adds a role to the source cluster, and sometimes compacts the source. The
// standby's watch cannot replicate either change: a role causes no watch event, and a compaction
// may discard revisions that the standby still needs.
func (x *migration) changeSource() {
	time.Sleep(upTo(x.rng, time.Second))
	cli := x.anyClient(x.rng)
	err := within(callTimeout, func(ctx context.Context) error {
		if x.rng.IntN(4) == 0 {
			if _, err := cli.RoleAdd(ctx, fmt.Sprint("role-", len(x.commands))); err != nil {
				return err
			}
		}
		now, err := cli.Get(ctx, "k")
		if err == nil && x.rng.IntN(3) == 0 {
			x.compacted = now.Header.Revision
			_, err = cli.Compact(ctx, x.compacted)
		}
		return err
	})
	if err != nil {
		x.Note("changing the source: %v", err) // not a failure, because the source may be fenced
	}
}

// cutOver runs `kvctl migrate switch` once, and reports whether the command succeeded.
func (x *migration) cutOver(interrupt bool) bool {
	// Change the source only if the cutover has not happened yet. The source still accepts role
	// changes after the cutover, but they are not migrated.
	if x.rng.IntN(2) == 0 && migrateclient.Replaced(x.standbyStatus()) == nil {
		x.changeSource()
	}
	aim := pick(x.rng, []struct {
		step  migrateclient.Step
		calls int
	}{
		{"", 45}, {migrateclient.Stopping, 3}, {migrateclient.Stopping, 7},
		{migrateclient.Finishing, 30}, {migrateclient.Finishing, 30}, {migrateclient.Opening, 1},
	})
	c := x.run(x.dest, "switch", x.newInterruption(interrupt, aim.step, aim.calls), migrateSwitch)
	x.await(c, nil)
	if c.err != nil {
		x.recoverClusters()
	}
	if errors.Is(c.err, migrateclient.ErrNotSwitched) {
		x.checkSourceReopened(c)
	}
	return c.err == nil
}

// abort repeats `kvctl migrate abort` until it succeeds. The argument is the number of attempts
// that the simulator interrupts on purpose.
func (x *migration) abort(interruptions int) {
	for ; ; interruptions-- {
		c := x.run(x.dest, "abort", x.newInterruption(interruptions > 0, "", 12), migrateAbort)
		x.await(c, nil)
		x.recoverClusters()
		if c.err == nil {
			x.checkSourceReopened(c)
			return
		}
	}
}

// await waits until the command ends or event is closed.
func (x *migration) await(c *migrateCommand, event <-chan struct{}) {
	select {
	case <-c.done:
	case <-event:
	case <-time.After(completionTimeout):
		x.Fail("migrate %s hangs", c.name)
	}
}

// recoverClusters waits until the effects of all interruptions are over.
func (x *migration) recoverClusters() {
	x.aftermath.Wait()
	time.Sleep(100 * time.Millisecond)
}

// exited handles the exit of a member or of a kvctl command. A command may fail only if it was
// interrupted, ran during a member fault, or was superseded by a later command. A command must
// never report that the two clusters have diverged.
func (x *migration) exited(machine *whole.Machine, err error) {
	x.spread.exited(machine, err)
	for _, cluster := range []*round{x.dest, x.rival} {
		if cluster != nil {
			cluster.exited(machine, err)
		}
	}
	for i, c := range x.commands {
		if c.machine != machine {
			continue
		}
		takenOver := errors.Is(err, migrateclient.ErrTakenOver) && i < len(x.commands)-1
		if migrateclient.Diverged(err) || err != nil && !c.disturbed && !takenOver {
			x.Fail("migrate %s failed without a reason: %v", c.name, err)
		}
		c.err, c.ended = err, true
		close(c.done)
	}
}

func (x *migration) standbyStatus() *kvdpb.StandbyStatus { return x.statusOf(x.dest) }

func (x *migration) statusOf(cluster *round) (now *kvdpb.StandbyStatus) {
	x.until(recoveryTimeout, "the destination reports its status", func(ctx context.Context) (err error) {
		now, err = kvdpb.NewStandbyAdminClient(cluster.members[0].cli.ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
		return err
	})
	return now
}

// checkSourceReopened verifies a command's report that the source accepts writes again. It also
// checks that the destination is still a standby, so that only one cluster accepts writes.
func (x *migration) checkSourceReopened(c *migrateCommand) {
	if origin := migrateclient.Replaced(x.standbyStatus()); origin != nil {
		x.Fail("both clusters accept writes: migrate %s reopened the source, but the standby was opened at revision %d", c.name, origin.Revision)
	}
	x.checkSecured()
	if c.interruption != nil && c.interruption.effect == callDelayed {
		return // the delayed request may have raised the fence again
	}
	x.until(recoveryTimeout, "the source accepts writes after migrate "+c.name, func(ctx context.Context) error {
		_, err := fence.Writable(ctx, x.anyClient(x.rng))
		return err
	})
}
