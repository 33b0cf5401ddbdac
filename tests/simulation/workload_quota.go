package simulation

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/history"
)

const (
	// quotaBytes is the storage quota in rounds that test it. It leaves enough space for all other
	// workloads.
	quotaBytes  = 3 * maxPadding
	fillerBytes = 256 << 10
	fillerKeys  = "q/"
	// markerKey is a watched key that no other client writes. The test deletes it before a
	// compaction, to send the watches an event. That event advances them past the revisions that
	// will be compacted, so that they can still resume afterward.
	markerKey = "k99"
)

// exceedQuota fills the store until the NOSPACE alarm is raised, and injects faults while the alarm
// is active. It then deletes the filler keys, compacts, and disarms the alarm.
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
	r.freeQuota()
	r.Counts["exceeded quotas"]++
}

func (r *round) fillQuota() {
	r.until(recoveryTimeout, "writing below the quota", func(ctx context.Context) error {
		c := r.newClient(r.members[0])
		_, err := c.Do(ctx, history.Request{Put: c.Put([]byte(markerKey))})
		return err
	})
	written, filler := 0, make([]byte, fillerBytes)
	r.until(recoveryTimeout, "the quota raises the alarm", func(ctx context.Context) error {
		// Write slowly, and write up to twice the quota, because the NOSPACE alarm can be raised
		// late. The reason is that a member measures its store's size only once per second, and in
		// between does not count the writes that clients send through other members.
		for ; written < 2*quotaBytes; written += fillerBytes {
			_, _ = rand.Read(filler) // crypto/rand is deterministic in the simulator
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

func (r *round) freeQuota() {
	via, deleted := pick(r.rng, r.gateways()), int64(0)
	r.until(recoveryTimeout, "deleting keys above the quota", func(ctx context.Context) error {
		response, err := via.cli.Delete(ctx, fillerKeys, clientv3.WithPrefix())
		if err == nil {
			deleted = response.Header.Revision
		}
		return err
	})
	r.until(recoveryTimeout, "watches deliver a deletion above the quota", func(ctx context.Context) error {
		_, err := r.newClient(via).Do(ctx, history.Request{Delete: &pb.DeleteRangeRequest{Key: []byte(markerKey)}})
		if at := r.watchers.Position(); err == nil && at < deleted {
			err = fmt.Errorf("they are at revision %d of %d", at, deleted)
		}
		return err
	})
	// Choose at random between two recovery procedures. etcd's procedure defragments every member,
	// while kvd's procedure skips defragmentation.
	defragmented := pick(r.rng, [][]*member{nil, r.gateways()})
	r.until(recoveryTimeout, "the cluster recovers from an exceeded quota", func(ctx context.Context) error {
		compact := history.Request{Compact: &pb.CompactionRequest{Revision: deleted, Physical: true}}
		if _, err := r.newClient(via).Do(ctx, compact); err != nil && !errors.Is(err, rpctypes.ErrGRPCCompacted) {
			return err
		}
		for _, m := range defragmented {
			if _, err := m.maintenance().Defragment(ctx, &pb.DefragmentRequest{}); err != nil {
				return err
			}
		}
		_, err := via.cli.AlarmDisarm(ctx, &clientv3.AlarmMember{})
		return err
	})
}
