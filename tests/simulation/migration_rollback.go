package simulation

import (
	"context"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/replay"
	"github.com/kvd-io/kvd/tests/traffic"
)

// backConfig configures a rollback to the source, which stands in for etcd. The low MaxTxnOps sends
// one revision at a time, because kvd may skip revisions if transactions conflict.
func (c *migrateCommand) backConfig() replay.RollbackConfig {
	return replay.RollbackConfig{
		From: c.to, To: c.from, MaxTxnOps: 7, Dir: c.dir, ClientsMoved: true, AllowWeakerAuth: c.x.keepsUsers(),
		OnTrouble: func(err error) { c.x.Note("retrying: %v", err) },
	}
}

func migrateBack(ctx context.Context, c *migrateCommand) error {
	return replay.RunRollback(ctx, c.backConfig())
}

// migrateBackSwitch reports the start and the end of the pause as steps for interruptions.
func migrateBackSwitch(ctx context.Context, c *migrateCommand) error {
	caughtUp := sync.OnceFunc(func() {
		c.enterStep(migrateclient.Stopping)
		go func() {
			time.Sleep(fence.Settling)
			c.enterStep(migrateclient.Opening)
		}()
	})
	config := c.backConfig()
	config.OnProgress = func(p replay.RollbackProgress) {
		if p.CaughtUp {
			caughtUp()
		}
	}
	_, err := replay.Turn(ctx, config)
	return err
}

// rollBack returns to the source while a client writes, and then repeats the finished steps.
func (x *migration) rollBack() {
	written, writing := map[string]int64{}, true
	x.working.Go(func() {
		for n := 0; writing; n++ {
			_ = within(time.Second, func(ctx context.Context) error { // it fails during the pause
				resp, err := x.dest.anyClient(x.rng).Put(ctx, fmt.Sprint("back/", n), "v")
				if err == nil {
					written[fmt.Sprint("back/", n)] = resp.Header.Revision
				}
				return err
			})
			time.Sleep(upTo(x.rng, time.Second))
		}
	})
	// The source's leases are too short to survive an interruption, so let them end first.
	c := x.run(x.dest, "back", nil, migrateBack)
	x.until(completionTimeout, "the source follows the destination", func(ctx context.Context) error {
		if _, err := fence.Writable(ctx, x.anyClient(x.rng)); err != nil {
			return err
		}
		return traffic.NoLeases(ctx, x.anyClient(x.rng))
	})
	x.runRival()
	c.disturbed = true
	c.ctrlC()
	x.await(c, nil)
	for interruptions := x.rng.IntN(3); c.err != nil; interruptions-- {
		step := pick(x.rng, []migrateclient.Step{"", migrateclient.Stopping, migrateclient.Opening, migrateclient.Opening})
		c = x.run(x.dest, "back --switch", x.newInterruption(interruptions > 0, step, 8), migrateBackSwitch)
		x.await(c, nil)
		x.recoverClusters()
		state, _ := x.fenceOf(x.dest)
		if _, reserved := x.fenceOf(x.round); !reserved && !state.Sealed {
			x.Fail("both clusters accept writes after migrate back --switch: %v", c.err)
		} else if reserved && c.err == nil {
			x.Fail("migrate back --switch succeeded, but the source is still reserved")
		}
	}
	x.repeatFinished(x.dest, "start", "switch", "abort", "back", "back --switch")
	writing = false
	x.working.Wait()
	x.checkRolledBack(written)
}

// checkRolledBack checks that the source accepts writes and has the given keys and revisions.
func (x *migration) checkRolledBack(written map[string]int64) {
	var resp *clientv3.TxnResponse
	x.until(recoveryTimeout, "the source accepts writes after the rollback", func(ctx context.Context) (err error) {
		resp, err = x.anyClient(x.rng).Txn(ctx).Then(clientv3.OpGet("back/", clientv3.WithPrefix()), clientv3.OpPut("last", "again")).Commit()
		return err
	})
	for _, kv := range resp.Responses[0].GetResponseRange().Kvs {
		if written[string(kv.Key)] == kv.ModRevision {
			delete(written, string(kv.Key))
		}
	}
	if len(written) > 0 {
		x.Fail("an acknowledged write is lost in the rollback: %v", written)
	}
}
