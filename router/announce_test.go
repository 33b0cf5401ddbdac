package router

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
)

// hungOwner is a cluster in which member 1 owns shard 100, and member 2 owns shard 101. Member 4
// has no replicas, knows both owners, and gets no response from member 1.
type hungOwner struct {
	*world
	gateway *fakeMember
	// superseded receives the epochs of which member 1 is told.
	superseded chan uint64
}

func newHungOwner(t *testing.T) *hungOwner {
	h := &hungOwner{superseded: make(chan uint64, 8)}
	h.world = newWorldWith(t, 4, func(cfg *Config) {
		cfg.Members = func() []*kvdpb.Member { return []*kvdpb.Member{{Id: 1}, {Id: 2}, {Id: 3}, {Id: 4}} }
		if cfg.Member == 1 {
			cfg.Superseded = func(c *kvdpb.AnnouncedClaim) { h.superseded <- c.Epoch }
		}
	}, "m")
	h.gateway = h.member(4)
	for id, s := range h.shards {
		s.desc.Replicas, h.gateway.without[id] = s.desc.Replicas[:3], true
	}
	put(t, h.gateway.router, "a", "v")
	put(t, h.gateway.router, "z", "v")
	h.gateway.keepFrames(func(to uint64, _ []byte) bool { return to == 1 })
	return h
}

// takeOver makes member 3 the owner of a shard.
func (h *hungOwner) takeOver(id, failed uint64) {
	h.setOwner(id, 3)
	h.member(3).router.Claimed(&kvdpb.AnnouncedClaim{Shard: id, Epoch: h.epoch, Failed: failed})
	synctest.Wait()
}

// start runs a request, and returns when it has ended or is waiting.
func start(request func() error) chan error {
	done := make(chan error, 1)
	go func() { done <- request() }()
	synctest.Wait()
	return done
}

func (h *hungOwner) do(t *testing.T, req proto.Message) chan error {
	return start(func() error {
		res, err := h.gateway.router.Do(t.Context(), req, nil)
		res.Body.Free()
		return err
	})
}

func TestFailoverMovesRepeatableCallsToNewOwnerAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHungOwner(t)
		h.shards[100].lease = func(ctx context.Context, member uint64, _ *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
			if member != 3 {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return &kvdpb.LeaseAnswer{}, nil
		}
		calls := map[string]chan error{
			"get":  h.do(t, &pb.RangeRequest{Key: []byte("a")}),
			"list": h.do(t, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("zz")}),
			"resolve": start(func() error {
				_, err := resolveAll(t.Context(), h.gateway.router.shardClient, 1, []uint64{100, 101})
				return err
			}),
			"keep-alive": start(func() error {
				_, _, err := h.gateway.router.Lease(t.Context(), keyspace.User([]byte("a")),
					&kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_KeepAlive{KeepAlive: 7}})
				return err
			}),
		}
		for name, done := range calls {
			require.Empty(t, done, name)
		}
		began := time.Now()
		h.takeOver(100, 1)
		for name, done := range calls {
			require.NoError(t, <-done, name)
		}
		require.NoError(t, <-h.do(t, &pb.PutRequest{Key: []byte("a")}))
		require.Zero(t, time.Since(began))
		require.Equal(t, h.epoch, <-h.superseded, "the previous owner is told too")
	})
}

func TestFailoverEndsWriteWithUnknownOutcomeAndDoesNotRepeatIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHungOwner(t)
		done, writes, began := h.do(t, &pb.PutRequest{Key: []byte("a")}), h.writes, time.Now()
		h.takeOver(100, 1)
		requireStatus(t, rpctypes.ErrGRPCTimeoutDueToLeaderFail, <-done)
		require.Equal(t, writeGrace, time.Since(began))
		require.Equal(t, writes, h.writes)
	})
}

// A previous owner that still works reports that it has not executed the write.
func TestWriteThatPreviousOwnerRejectsInTimeSucceedsAtNewOwner(t *testing.T) {
	for name, c := range map[string]struct {
		failed uint64
		delay  time.Duration
	}{"failover": {1, writeGrace / 2}, "planned handover": {0, 10 * writeGrace}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newHungOwner(t)
				h.gateway.keepFrames(func(to uint64, frame []byte) bool {
					if to == 1 {
						time.AfterFunc(c.delay, func() { h.member(1).router.HandleFrame(4, frame) })
					}
					return to == 1
				})
				done := h.do(t, &pb.PutRequest{Key: []byte("a")})
				h.takeOver(100, c.failed)
				require.NoError(t, <-done)
			})
		})
	}
}

func TestFailoverLeavesCallsForOtherShardsAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHungOwner(t)
		done := h.do(t, &pb.RangeRequest{Key: []byte("a")})
		calls := h.gateway.router.links.To(1).Stats().Calls
		h.takeOver(101, 1)
		require.Empty(t, done)
		require.Equal(t, calls, h.gateway.router.links.To(1).Stats().Calls)
	})
}

// While the new owner waits for read leases to expire, retries go to the other replicas too.
func TestRetriesAvoidFailedOwner(t *testing.T) {
	// For member 2, the failed owner is the only other replica besides the new owner.
	for _, gateway := range []uint64{4, 2} {
		synctest.Test(t, func(t *testing.T) {
			h := newHungOwner(t)
			h.gateway = h.member(gateway)
			h.gateway.keepFrames(func(to uint64, _ []byte) bool { return to == 1 })
			serves := time.Now().Add(400 * time.Millisecond)
			h.edit(100, func(s *fakeShard) {
				s.fail = func(uint64, *shard.Request) error {
					if time.Now().Before(serves) {
						return &shard.NotOwnerError{Shard: 100, Owner: 3, Epoch: s.epoch}
					}
					return nil
				}
			})
			h.takeOver(100, 1)
			require.NoError(t, <-h.do(t, &pb.PutRequest{Key: []byte("a")}))
		})
	}
}

func TestFailedCoordinatorLosesItsReservations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHungOwner(t)
		var sequencer atomic.Uint64
		sequencer.Store(1)
		r := h.gateway.router
		r.cfg.SequencerMember, r.cfg.SequencerClaimed = sequencer.Load, func(member, _ uint64) { sequencer.Store(member) }
		session, err := r.shardClient.links.All()[1].Begin(1, &link.Context{})
		require.NoError(t, err)
		h.takeOver(100, 1)
		require.NoError(t, session.Err(), "the coordinator has only lost a shard")
		h.member(3).router.Claimed(&kvdpb.AnnouncedClaim{Shard: placementGroup, Epoch: 2, Failed: 1})
		synctest.Wait()
		require.Error(t, session.Err())
	})
}

func TestMemberThatConnectsIsToldOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHungOwner(t)
		h.setOwner(100, 3)
		require.EqualValues(t, 1, h.gateway.router.Owner(100))
		h.member(3).router.PeerAccepted(4, peer.ChannelRequest)
		synctest.Wait()
		require.EqualValues(t, 3, h.gateway.router.Owner(100))
	})
}

func TestLateAnnouncementIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHungOwner(t)
		h.takeOver(100, 1)
		hold := make(chan struct{})
		h.edit(100, func(s *fakeShard) { s.hold = hold })
		done := h.do(t, &pb.PutRequest{Key: []byte("a")})
		h.member(2).router.Claimed(&kvdpb.AnnouncedClaim{Shard: 100, Epoch: h.epoch - 1, Failed: 3})
		<-time.After(2 * writeGrace)
		close(hold)
		require.NoError(t, <-done)
		require.EqualValues(t, 3, h.gateway.router.Owner(100))
	})
}

func TestSequencerFailoverEndsTransactionsThatWaitForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHungOwner(t)
		var sequencer atomic.Uint64
		sequencer.Store(1)
		r := h.gateway.router
		r.cfg.SequencerMember, r.cfg.SequencerClaimed = sequencer.Load, func(member, _ uint64) { sequencer.Store(member) }
		done := start(func() error {
			_, err := r.txns.sendToCoordinator(t.Context(), r.shardClient.takeFlight(), &op{kind: link.OpCrossTxn, write: true, txn: &pb.TxnRequest{}}, 1)
			return err
		})
		h.takeOver(100, 1)
		<-time.After(2 * writeGrace)
		require.Empty(t, done, "the coordinator has only lost a shard")
		h.member(3).router.Claimed(&kvdpb.AnnouncedClaim{Shard: placementGroup, Epoch: 2, Failed: 1})
		require.ErrorIs(t, <-done, link.ErrOwnerFailed)
	})
}
