package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// must runs a call and fails the round if it returns an error.
func (s *spread) must(what string, call func(context.Context) error) {
	if err := within(recoveryTimeout, call); err != nil {
		s.Fail("%s: %v", what, err)
	}
}

// killLeaseOwner twice kills the member that owns the shard with the client leases. A lease's
// remaining TTL must be neither reset nor lost, and a lease that expires during the failover must
// be deleted.
func killLeaseOwner(s *spread) {
	via := s.members[0]
	leases := map[string]clientv3.LeaseID{}
	for i, key := range []string{"long", "short"} {
		s.must("granting a lease", func(ctx context.Context) error {
			lease, err := via.cli.Grant(ctx, []int64{40, 12}[i])
			if err == nil {
				leases[key] = lease.ID
				_, err = via.cli.Put(ctx, key, "1", clientv3.WithLease(lease.ID))
			}
			return err
		})
	}
	granted := s.Now()
	// Wait for a lease checkpoint. kvd writes a lease's remaining TTL to the Raft log after each
	// eighth of the TTL. After this sleep, the log therefore says that the 40 s lease has 35 s
	// left.
	time.Sleep(9 * time.Second)
	for range 2 {
		var owner *member
		s.eventually("the sequencer owns the leases", func(context.Context) error {
			if owner = s.sequencer(); owner == nil || owner != s.owner("long") {
				return errors.New("another member does")
			}
			return nil
		})
		via = s.others(owner)[0]
		owner.Kill()
		s.must("asking for the remaining time", func(ctx context.Context) error {
			left, err := via.cli.TimeToLive(ctx, leases["long"])
			if passed := int64((s.Now() - granted).Seconds()); err == nil && (left.TTL < 40-passed-3 || left.TTL > 35) {
				return fmt.Errorf("%d of 40 s are left after %d s", left.TTL, passed)
			}
			return err
		})
		s.heal()
		s.eventually("the killed member is healthy", func(ctx context.Context) error { return owner.probe(ctx, "/health") })
	}
	gone := func(ctx context.Context, key string) error {
		got, err := via.cli.Get(ctx, key)
		if err == nil && got.Count > 0 {
			return fmt.Errorf("the key of the %s lease exists", key)
		}
		return err
	}
	s.eventually("the short lease expires", func(ctx context.Context) error { return gone(ctx, "short") })
	s.must("revoking the long lease", func(ctx context.Context) error {
		_, err := via.cli.Revoke(ctx, leases["long"])
		return errors.Join(err, gone(ctx, "long"))
	})
}

// killDuringMerge runs three shard merges, and kills a shard owner at a slightly different time
// soon after each has begun. A merge may finish or be aborted, but every key must stay writable and
// no write may be lost.
func killDuringMerge(s *spread) {
	const keys = 200
	key := func(i int) string { return fmt.Sprintf("kill/%03d", i) }
	write := func(via *member, round int) {
		for i := range keys {
			s.until(recoveryTimeout, "every key is writable", func(ctx context.Context) error {
				_, err := via.cli.Put(ctx, key(i), fmt.Sprint(round, key(i)))
				return err
			})
		}
	}
	first := s.members[0]
	// reshape calls change until the cluster is idle with the wanted number of shards.
	reshape := func(want int, change func(context.Context, []*kvdpb.ShardInfo) error) (shards []*kvdpb.ShardInfo) {
		s.until(completionTimeout, fmt.Sprint("the cluster settles with ", want, " shards"), func(ctx context.Context) (err error) {
			if err := s.idle(); err != nil {
				return err
			}
			if shards, err = first.shards(callTimeout); err != nil || len(shards) == want {
				return err
			}
			return errors.Join(fmt.Errorf("it had %d", len(shards)), change(ctx, shards))
		})
		return shards
	}
	write(first, -1)
	for round := range 3 {
		shards := reshape(2, func(ctx context.Context, _ []*kvdpb.ShardInfo) error {
			_, err := first.admin().Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte(key(50 + 50*round))})
			return err
		})
		victim := s.member(shards[round%2].OwnerMemberName)
		s.eventually("the merge begins", func(ctx context.Context) error {
			_, err := first.admin().Merge(ctx, &kvdpb.ShardMergeRequest{Id: shards[0].Id, NoWait: true})
			return err
		})
		time.Sleep(time.Duration(round) * 15 * time.Millisecond)
		victim.Kill()
		write(s.others(victim)[0], round)
		s.heal()
		s.eventually("the killed member is healthy", func(ctx context.Context) error { return victim.probe(ctx, "/health") })
		reshape(1, func(ctx context.Context, shards []*kvdpb.ShardInfo) error {
			_, err := first.admin().Merge(ctx, &kvdpb.ShardMergeRequest{Id: shards[0].Id})
			return err
		})
		s.must("reading the merged shard", func(ctx context.Context) error {
			for i := range keys {
				got, err := victim.cli.Get(ctx, key(i))
				if err != nil || len(got.Kvs) != 1 || string(got.Kvs[0].Value) != fmt.Sprint(round, key(i)) {
					return fmt.Errorf("%s after round %d: %v, error %v", key(i), round, got, err)
				}
			}
			got, err := victim.cli.Get(ctx, "kill/", clientv3.WithPrefix(), clientv3.WithCountOnly())
			if err == nil && got.Count != keys {
				return fmt.Errorf("it counts %d keys instead of %d", got.Count, keys)
			}
			return err
		})
	}
}
