package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// linkCut identifies a network link to cut, by the indexes of the two members. If both is set, both
// directions are cut.
type linkCut struct {
	from, to int
	both     bool
}

func (s *spread) cutLink(c linkCut) {
	from, to := s.members[c.from], s.members[c.to]
	s.Note("FAULT cut from %s to %s, both directions: %t", from.Name, to.Name, c.both)
	s.Network.Set(from.Machine, to.Machine, whole.Link{Cut: true})
	if c.both {
		s.Network.Set(to.Machine, from.Machine, whole.Link{Cut: true})
	}
}

// cutEachKindOfLink cuts one or both directions of a link, first between the sequencer and another
// member, and then between two other members. By symmetry, these cases cover all links.
func cutEachKindOfLink(s *spread) {
	last := len(s.members) - 1
	s.checkSingleCuts([]linkCut{{0, 1, true}, {0, 2, false}, {1, 0, false}, {1, last, true}, {last, 1, false}})
}

func cutEveryLink(s *spread) {
	var all []linkCut
	for a := range s.members {
		for b := range a {
			all = append(all, linkCut{b, a, true}, linkCut{a, b, false}, linkCut{b, a, false})
		}
	}
	s.checkSingleCuts(all)
}

// checkSingleCuts cuts each of the links in turn. With one broken link, every member must still
// serve every shard and deliver every watch event. After the link is repaired, the shards must
// return to their preferred owners.
func (s *spread) checkSingleCuts(cuts []linkCut) {
	var watches []clientv3.WatchChan
	for _, m := range s.members {
		watches = append(watches, m.cli.Watch(context.Background(), "k", clientv3.WithPrefix(), clientv3.WithRev(1)))
	}
	for _, c := range cuts {
		s.cutLink(c)
		s.awaitReported(c)
		revision := s.awaitService(s.members)
		for _, w := range watches {
			s.awaitEvent(w, revision)
		}
		s.heal()
		s.awaitSpread()
	}
}

// awaitReported waits until the status shows the broken link and all shards are serving. If the
// broken link is between the sequencer and another member, it also waits until that other member
// has given up its shards.
func (s *spread) awaitReported(c linkCut) {
	ends := []uint64{s.ids[c.from], s.ids[c.to]}
	s.eventually("the status reports the broken link", func(ctx context.Context) error {
		got, err := s.status(ctx, s.members[c.from])
		if err != nil {
			return err
		}
		if !hasProblem(got, kvdpb.Problem_LINK_BROKEN, ends...) || got.Shards.Serving != got.Shards.Total {
			return fmt.Errorf("shards: %v; problems: %v", got.Shards, got.Problems)
		}
		for _, m := range got.Members {
			cutFromSequencer := slices.Contains(ends, got.LeaderMemberId) && slices.Contains(ends, m.MemberId) && m.MemberId != got.LeaderMemberId
			if cutFromSequencer && m.Owned > 0 {
				return fmt.Errorf("%s still owns %d shards", m.Name, m.Owned)
			}
		}
		return nil
	})
}

// cutWithoutRelay cuts links so that the last member can reach only the second member, which cannot
// reach the sequencer. No member can then relay between the last member and the sequencer. The last
// member must give up its shards, end its clients' watches and report that it is unhealthy.
func cutWithoutRelay(s *spread) {
	last := s.members[4]
	ctx, cancel := context.WithTimeout(context.Background(), recoveryTimeout)
	defer cancel()
	watch, err := pb.NewWatchClient(last.cli.ActiveConnection()).Watch(ctx)
	if err == nil {
		create := &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l")}
		err = watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	}
	if err == nil {
		_, err = watch.Recv()
	}
	if err != nil {
		s.Fail("creating a watch: %v", err)
	}

	for _, c := range []linkCut{{4, 0, true}, {4, 2, true}, {4, 3, true}, {1, 0, true}} {
		s.cutLink(c)
	}
	for err == nil {
		_, err = watch.Recv()
	}
	if status.Code(err) != codes.Unavailable {
		s.Fail("the watch of the member without a relay ended with %v instead of Unavailable", err)
	}
	s.checkProbeFails(last, "/health")
	s.checkProbeFails(last, "/readyz")
	s.awaitService(s.others(last))

	s.heal()
	s.awaitSpread()
	s.awaitService(s.members)
}

// powerOffRelay cuts the link between the last member and the leader, and then the power of each
// possible relay. Another relay must take over as soon as the silence is noticed, or a lease of
// renewedTTL seconds would expire.
func powerOffRelay(s *spread) {
	const limit = renewedTTL*time.Second - renewalInterval
	leader := s.awaitSoleOwner()
	others := s.others(leader)
	last := others[len(others)-1]
	s.setLinks(last, []*member{leader}, whole.Link{Cut: true}, whole.Link{Cut: true})
	var longest time.Duration
	for _, m := range others[:len(others)-1] {
		s.awaitService(s.members)
		time.Sleep(5*time.Second + upTo(s.rng, time.Second))
		m.PowerOff()
		began := s.Now()
		err := last.putSoon(s.keys[0])
		if longest = max(longest, s.Now()-began); err != nil || longest > limit {
			s.Fail("writes at %s resumed %v after the power loss of %s, error %v", last.Name, longest, m.Name, err)
		}
		m.Start()
	}
	if longest < time.Second {
		s.Fail("no member was a relay")
	}
	s.heal()
}

// delayAllLinks slows down the network until a round trip takes longer than the default read lease.
// The members use the longer timeouts that etcd's tuning guide recommends, so every request must
// still succeed on its first attempt.
func delayAllLinks(s *spread) {
	far := whole.Link{Delay: 225 * time.Millisecond}
	for _, m := range s.members {
		s.setLinks(m, s.others(m), far, far)
	}
	err := within(completionTimeout, func(ctx context.Context) error {
		_, err := s.serveAll(ctx, s.members)
		return err
	})
	if err != nil {
		s.Fail("distant members do not serve: %v", err)
	}
	s.eventually("the status shows no problem", func(ctx context.Context) error {
		got, err := s.status(ctx, s.members[1])
		if len(got.GetProblems()) > 0 {
			return errors.New(got.Problems[0].What)
		}
		return err
	})
}

// cutLinkOfTenant cuts the network link between two hosts of a tenant. The tenant must keep
// serving, because a third host relays the traffic between those two hosts, including the tenant's
// traffic.
func cutLinkOfTenant(s *spread) {
	s.splitKeys = nil
	moveIntoTenant(s.round)
	leader := -1
	s.eventually("the tenant has a leader", func(context.Context) error {
		if leader = slices.Index(s.members, s.sequencer()); leader < 0 {
			return errors.New("no member leads")
		}
		return nil
	})
	other := (leader + 1) % len(s.members)
	watch := s.members[other].cli.Watch(context.Background(), "k", clientv3.WithRev(1))
	s.cutLink(linkCut{leader, other, true})
	for _, m := range s.members {
		var put *clientv3.PutResponse
		s.eventually("a member of the tenant serves", func(ctx context.Context) (err error) {
			put, err = m.cli.Put(ctx, "k", "v")
			return err
		})
		s.awaitEvent(watch, put.Header.Revision)
	}
}
