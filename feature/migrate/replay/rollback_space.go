package replay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// spaceInterval is how often the etcd's compaction revision and alarms are checked.
	spaceInterval = 5 * time.Second
	// defragTimeout limits the defragmentation of all members.
	defragTimeout = 10 * time.Minute
)

var errFull = source.Final(errors.New("the etcd is full even without its history: " +
	"restart it with a larger --quota-backend-bytes, and run this command again"))

// keepSpace compacts the etcd as far as kvd is compacted. If the etcd reaches its quota all the
// same, keepSpace frees all of its history, and fails if replication still cannot continue.
func (c *replicator) keepSpace(ctx context.Context) error {
	var compacted, freedAt int64
	for range timeutil.EveryAfter(ctx, spaceInterval) {
		goal, err := c.from.Beginning(ctx)
		if err != nil {
			return err
		}
		err = c.retrier.Do(ctx, "freeing space in the etcd", func(attempt context.Context) error {
			list, err := c.To.AlarmList(attempt)
			if err != nil {
				return err
			}
			alarms := slices.DeleteFunc(list.Alarms, func(a *pb.AlarmMember) bool { return a.Alarm != pb.AlarmType_NOSPACE })
			reached := c.reached.Load()
			if len(alarms) > 0 && freedAt == reached {
				return errFull
			}
			// Keep the last revision's events, which the next run compares with kvd's.
			goal = min(goal, reached-1)
			if len(alarms) > 0 {
				goal = reached - 1
			}
			if goal > max(compacted, 1) {
				if _, err := c.To.Compact(attempt, goal, clientv3.WithCompactPhysical()); err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
					return err
				}
				compacted = goal
			}
			if len(alarms) == 0 {
				return nil
			}
			if err := c.defragment(ctx, alarms); err != nil {
				return err
			}
			freedAt = reached
			return nil
		})
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// defragment defragments one member at a time, and then disarms the alarms.
func (c *replicator) defragment(ctx context.Context, alarms []*pb.AlarmMember) error {
	ctx, cancel := context.WithTimeout(ctx, defragTimeout)
	defer cancel()
	list, err := c.To.MemberList(ctx)
	if err != nil {
		return err
	}
	for _, m := range list.Members {
		conn, err := c.dialMember(ctx, list.Header.ClusterId, m)
		if conn != nil {
			_, err = pb.NewMaintenanceClient(conn).Defragment(ctx, &pb.DefragmentRequest{})
			_ = conn.Close() // its only request has ended
		}
		if err != nil {
			c.OnTrouble(fmt.Errorf("defragmenting member %s: %w", m.Name, err))
		}
	}
	for _, alarm := range alarms {
		if _, err := c.To.AlarmDisarm(ctx, (*clientv3.AlarmMember)(alarm)); err != nil {
			return err
		}
	}
	return nil
}
