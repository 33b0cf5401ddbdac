package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
)

// rehearse makes the rival a standby of the source.
func (x *migration) rehearse() {
	x.dest, x.rival = x.rival, x.dest
	x.replicate(0)
	x.abort(0)
	x.began = false
	x.dest, x.rival = x.rival, x.dest
}

// raceToCutOver cuts over to both standbys at once. The winner, if any, becomes the destination.
func (x *migration) raceToCutOver() {
	x.Counts["competing cutovers"]++
	start := x.Now() + 3*time.Second
	var attempts []*migrateCommand
	for _, cluster := range []*round{x.dest, x.rival} {
		c := x.run(cluster, "switch", nil, func(ctx context.Context, c *migrateCommand) error {
			replicator, err := c.attach(nil)
			if err != nil {
				return err
			}
			turn := migrateclient.Turn{Client: c.from, MaxPause: 15 * time.Second, ClientsMoved: true, OnStep: func(step migrateclient.Step) {
				if step == migrateclient.Stopping {
					time.Sleep(start - x.Now() + upTo(x.rng, 10*time.Millisecond))
				}
			}}
			_, err = replicator.Switch(ctx, turn)
			return err
		})
		c.disturbed = true
		attempts = append(attempts, c)
	}
	for _, c := range attempts {
		x.await(c, nil)
	}
	if migrateclient.Replaced(x.statusOf(x.rival)) != nil {
		x.dest, x.rival = x.rival, x.dest
	}
	x.checkRivalIsStandby()
}

// runRival runs commands against the second standby if the source belongs to the destination.
func (x *migration) runRival() {
	if x.rival == nil {
		return
	}
	if state, reserved := x.fenceOf(x.round); len(state.Claims) > 0 || reserved {
		x.repeatFinished(x.rival, "switch", "abort", "back")
		x.checkRivalIsStandby()
	}
}

func (x *migration) checkRivalIsStandby() {
	if migrateclient.Replaced(x.statusOf(x.rival)) != nil {
		x.Fail("both standbys have cut over")
	}
}

// repeatFinished runs and sometimes interrupts commands that come too late. They may fail, but must
// not change which cluster accepts writes.
func (x *migration) repeatFinished(cluster *round, names ...string) {
	commands := map[string]func(context.Context, *migrateCommand) error{
		"start": migrateStart, "switch": migrateSwitch, "abort": migrateAbort, "back": migrateBack, "back --switch": migrateBackSwitch,
	}
	fences := func() string { return fmt.Sprint(x.fenceOf(x.round)) + " and " + fmt.Sprint(x.fenceOf(x.dest)) }
	before := fences()
	for _, i := range x.rng.Perm(len(names)) {
		c := x.run(cluster, names[i], x.newInterruption(x.rng.IntN(2) == 0, "", 12), commands[names[i]])
		c.disturbed = true
		x.await(c, nil)
		x.recoverClusters()
		if after := fences(); after != before {
			x.Fail("migrate %s changed a fence: from %s to %s", c.name, before, after)
		}
	}
}

func (x *migration) fenceOf(cluster *round) (state fence.State, reserved bool) {
	x.until(recoveryTimeout, "reading a fence", func(ctx context.Context) error {
		var errState, errReserved error
		state, errState = fence.Read(ctx, cluster.anyClient(x.rng))
		reserved, errReserved = fence.Reserved(ctx, cluster.anyClient(x.rng))
		return errors.Join(errState, errReserved)
	})
	return state, reserved
}
