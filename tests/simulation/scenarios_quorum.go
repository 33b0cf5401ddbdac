package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// loseShardQuorum makes the third of four shards lose quorum, while the other shards and the
// placement group keep theirs.
func loseShardQuorum(s *spread) {
	via, lost := s.members[0], s.members[3:]
	shards := s.placeReplicas([][]int{{0, 1, 2}, {0, 1, 2}, {0, 3, 4}, {0, 1, 2}})
	// The transactions span the first three shards. The fourth has the lease records.
	end := s.keys[3]
	s.keys = s.keys[:3]
	putAll := func(ctx context.Context, suffix string, opts ...clientv3.OpOption) error {
		var puts []clientv3.Op
		for _, key := range s.keys {
			puts = append(puts, clientv3.OpPut(key+suffix, "v", opts...))
		}
		_, err := via.cli.Txn(ctx).Then(puts...).Commit()
		return err
	}
	var lease *clientv3.LeaseGrantResponse
	s.must("attaching keys to a lease", func(ctx context.Context) (err error) {
		if lease, err = via.cli.Grant(ctx, 3600); err != nil {
			return err
		}
		return putAll(ctx, "leased", clientv3.WithLease(lease.ID))
	})
	parallelCommit := func(ctx context.Context) error { return putAll(ctx, "txn") }
	rangeDelete := func(ctx context.Context) error {
		_, err := via.cli.Delete(ctx, "k", clientv3.WithRange(end))
		return err
	}
	revocation := func(ctx context.Context) error {
		_, err := via.cli.Revoke(ctx, lease.ID)
		return err
	}
	time.Sleep(time.Second)

	// First make the shard lose quorum by killing two of the members that hold its replicas. The
	// shard's owner notices at once that their processes have exited.
	for _, m := range lost {
		m.Kill()
	}
	time.Sleep(100 * time.Millisecond)
	s.checkOtherShardsWrite(parallelCommit, rangeDelete, revocation)
	for _, m := range lost {
		m.Start()
	}
	s.awaitService(s.members)

	// Now make the shard lose quorum by pausing the two members instead of killing them. Their
	// connections stay open for a while, so the shard's owner does not notice at once. A
	// cross-shard transaction therefore still starts. It writes to the Raft logs of its other
	// shards, and so blocks those shards.
	for _, txn := range []func(context.Context) error{parallelCommit, rangeDelete} {
		s.awaitSpread()
		time.Sleep(time.Second)
		for _, m := range lost {
			m.Pause()
		}
		s.checkFails(txn)
		s.awaitBlocked(shards[:2], shards[2])
		for _, m := range lost {
			m.Resume()
		}
		s.awaitService(s.members)
	}
	s.awaitSpread()
}

func (s *spread) checkFails(txn func(context.Context) error) {
	if within(5*time.Second, txn) == nil {
		s.Fail("a transaction succeeded although one of its shards has no quorum")
	}
}

// checkOtherShardsWrite runs transactions that must fail, because the shard of the last key has no
// quorum. Meanwhile, puts to the keys of the other shards must succeed.
func (s *spread) checkOtherShardsWrite(txns ...func(context.Context) error) {
	var running sync.WaitGroup
	for _, txn := range txns {
		running.Go(func() { s.checkFails(txn) })
	}
	for range 20 {
		time.Sleep(250 * time.Millisecond)
		for _, key := range s.keys[:len(s.keys)-1] {
			if err := within(time.Second, func(ctx context.Context) error { return s.putAndGet(ctx, s.members[1], key) }); err != nil {
				s.Fail("a shard that has quorum is blocked: %v", err)
			}
		}
	}
	running.Wait()
}

func (s *spread) awaitBlocked(blocked []uint64, awaited uint64) {
	s.eventually("the status names the blocked shards", func(ctx context.Context) error {
		status, err := s.status(ctx, s.members[1])
		if err != nil {
			return err
		}
		named := slices.ContainsFunc(status.Problems, func(p *kvdpb.Problem) bool {
			return p.Kind == kvdpb.Problem_SHARDS_BLOCKED && slices.Equal(p.Shards, blocked) &&
				strings.Contains(p.What, fmt.Sprintf("wait for 1 shard (%d)", awaited))
		})
		if !named || status.Shards.Serving != 1 || int(status.Shards.Blocked) != len(blocked) {
			return fmt.Errorf("shards: %v, problems: %v", status.Shards, status.Problems)
		}
		return nil
	})
}

// placeReplicas moves the replicas of each shard to three members. places[i] holds the indexes of
// the members for shard i. The first member becomes the sequencer and the owner of all shards.
// placeReplicas returns the shard IDs.
func (s *spread) placeReplicas(places [][]int) (ids []uint64) {
	first := s.members[0]
	for _, setting := range [][2]string{{"replicas", "3"}, {"balance-replicas", "off"}} {
		s.must("changing a setting", func(ctx context.Context) error {
			_, err := first.admin().ChangeSetting(ctx, &kvdpb.ChangeSettingRequest{Name: setting[0], Value: setting[1]})
			return err
		})
	}
	for _, m := range s.members {
		s.must("reading a member's ID", func(ctx context.Context) error {
			list, err := m.cli.MemberList(ctx)
			if err == nil {
				s.ids = append(s.ids, list.Header.MemberId)
			}
			return err
		})
	}
	ids = make([]uint64, len(places))
	for i, place := range places {
		s.eventually("a shard is in its place", func(ctx context.Context) error {
			shards, err := first.shards(callTimeout)
			if err = errors.Join(err, s.idle()); err != nil {
				return err
			}
			ids[i] = shards[i].Id
			return s.moveToward(ctx, shards[i], place)
		})
	}
	s.owned[first.Name] = uint32(len(places))
	s.awaitSpread()
	return ids
}

// moveToward performs the next step of placing a shard's replicas on the members with the given
// indexes. The caller retries until it returns nil.
//
// If a replica is on the wrong member, moveToward moves that replica and returns an error. Once all
// replicas are in place, it transfers the shard's ownership to the cluster's first member.
func (s *spread) moveToward(ctx context.Context, shard *kvdpb.ShardInfo, place []int) error {
	if len(shard.Replicas) != len(place) {
		return fmt.Errorf("shard %d has %d replicas", shard.Id, len(shard.Replicas))
	}
	admin, missing, from := s.members[0].admin(), slices.Clone(place), uint64(0)
	for _, r := range shard.Replicas {
		if at := slices.Index(missing, slices.Index(s.ids, r.MemberId)); at >= 0 {
			missing = slices.Delete(missing, at, at+1)
		} else {
			from = r.MemberId
		}
	}
	if from == 0 {
		_, err := admin.Transfer(ctx, &kvdpb.ShardTransferRequest{Id: shard.Id, MemberId: s.ids[0]})
		return err
	}
	_, err := admin.Move(ctx, &kvdpb.ShardMoveRequest{Id: shard.Id, FromMemberId: from, ToMemberId: s.ids[missing[0]]})
	return errors.Join(errors.New("a replica was on another member"), err)
}
