package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/history"
)

const (
	// quotaBytes leaves enough space for all other workloads.
	quotaBytes  = 3 * maxPadding
	fillerBytes = 256 << 10
	fillerKeys  = "q/"
)

// exceedQuota fills the store until the alarm is raised, injects faults while it is active, and then
// follows the recovery in docs/disk-space.md.
func exceedQuota(r *round) {
	r.checkOperationsFinish()
	r.fillQuota()
	r.disturbance()
	r.heal()
	r.awaitReady("with an exceeded quota")
	for _, m := range r.gateways() {
		r.until(recoveryTimeout, m.Name+" serves reads and rejects puts above the quota", func(ctx context.Context) error {
			for _, m := range r.members {
				m.Start() // it may have exited because its disk was full
			}
			c := r.newClient(m)
			if _, err := c.Do(ctx, history.Request{Range: allKeys()}); err != nil {
				return err
			}
			if _, err := c.Do(ctx, history.Request{Put: c.Put(c.Key())}); !errors.Is(err, rpctypes.ErrGRPCNoSpace) {
				return fmt.Errorf("a put returned %v", err)
			}
			return nil
		})
	}
	r.until(completionTimeout, "the cluster recovers from an exceeded quota", r.freeQuota)
	r.Counts["exceeded quotas"]++
}

func (r *round) fillQuota() {
	written, filler := 0, make([]byte, fillerBytes)
	r.until(recoveryTimeout, "the quota raises the alarm", func(ctx context.Context) error {
		// A member measures its store once a second, and does not count writes through others.
		for ; written < 2*quotaBytes; written += fillerBytes {
			for i := range filler {
				filler[i] = byte(r.rng.Uint64())
			}
			if _, err := r.anyClient(r.rng).Put(ctx, fmt.Sprint(fillerKeys, written), string(filler)); err != nil {
				break
			}
			time.Sleep(200 * time.Millisecond)
		}
		alarms, err := r.members[0].cli.AlarmList(ctx)
		if err == nil && len(alarms.Alarms) == 0 {
			err = fmt.Errorf("there is no alarm after %d bytes", written)
		}
		return err
	})
}

func (r *round) freeQuota(ctx context.Context) error {
	via := pick(r.rng, r.gateways())
	deleted, err := via.cli.Delete(ctx, fillerKeys, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	// The watches from which the history's log is built must be able to resume.
	for ; r.watchers.Position() < deleted.Header.Revision; time.Sleep(100 * time.Millisecond) {
		for _, m := range r.gateways() {
			if err := errors.Join(ctx.Err(), m.cli.RequestProgress(ctx)); err != nil {
				return fmt.Errorf("waiting for the progress of watches: %w", err)
			}
		}
	}
	compact := &pb.CompactionRequest{Revision: deleted.Header.Revision, Physical: true}
	if _, err := r.newClient(via).Do(ctx, history.Request{Compact: compact}); err != nil && !errors.Is(err, rpctypes.ErrGRPCCompacted) {
		return err
	}
	_, err = via.cli.AlarmDisarm(ctx, &clientv3.AlarmMember{})
	return err
}
