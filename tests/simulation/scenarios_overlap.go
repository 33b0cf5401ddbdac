package simulation

import (
	"context"
	"fmt"
	"math"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/traffic"
)

// The scenarios in this file have links so long that requests for revisions overlap.

func (s *spread) setRoundTrip(d time.Duration) {
	far := whole.Link{Delay: d / 2}
	for _, m := range s.members {
		s.setLinks(m, s.others(m), far, far)
	}
}

func operateOnLongLinks(s *spread) {
	s.setRoundTrip(20 * time.Millisecond)
	operateWithoutFaults(s)
}

// overlapRevisionRequests checks that a put at a remote owner takes two round trips next to other
// puts. A burst, lost connections and a handover of the sequencer must then skip no revision.
func overlapRevisionRequests(s *spread) {
	g := groupCluster{spread: s, coordinator: s.members[0], left: s.members[1], right: s.members[2]}
	s.eventually("the shards are listed", func(context.Context) (err error) {
		g.shards, err = g.coordinator.shards(callTimeout)
		return err
	})
	g.transfer(leftKey, g.left)
	first := s.awaitService(s.members)
	s.setRoundTrip(roundTrip)
	load := concurrentLoad{"puts", g.left, []string{traffic.Key(leftKey)}, timedPut}
	s.checkMedian(load, roundTrip, 2.4)
	second := s.get(g.left, firstShardKey).Header.Revision

	// The burst exceeds the revision window, so smaller requests arrive while it is queued.
	const burst = 200
	for i := range burst {
		s.working.Go(func() {
			time.Sleep(roundTrip / 2)
			s.do(g.left, clientv3.OpPut(fmt.Sprint(firstShardKey, i), "v"))
		})
	}
	s.working.Go(func() {
		for range 3 {
			time.Sleep(between(s.rng, 5*roundTrip, 10*roundTrip))
			s.Network.ResetEnds(g.left.Machine, g.coordinator.Machine, whole.RequestConns)
		}
		g.moveSequencer(g.right)
	})
	s.checkMedian(load, roundTrip, math.Inf(1))
	s.stopWorking()
	if used := s.get(g.left, firstShardKey).Header.Revision - second; used != second-first+burst {
		s.Fail("%d puts used %d revisions", second-first+burst, used)
	}
}

// delayRevisions delivers a crashed sequencer's responses to overlapping requests, after its
// successor has answered only the first of those requests.
func delayRevisions(g groupCluster) {
	// The left member usually wins the election. Otherwise the responses arrive too late to matter.
	owner, successor, key := g.right, g.left, traffic.Key(rightKey)
	put := func(i int) {
		c := g.newClient(owner)
		g.must("a put", func(ctx context.Context) error {
			_, err := g.traffic.Recorder.Do(ctx, c.KV, c.ID, c.Member, history.Request{Put: c.Put(fmt.Append(nil, key, "/", i))})
			return err
		})
	}
	g.setRoundTrip(roundTrip)
	for i := range 20 {
		put(i) // the owner measures the round trip
	}
	far, held := whole.Link{Delay: roundTrip / 2}, stalled(whole.RequestConns)
	held.Delay = far.Delay
	g.Network.Set(g.coordinator.Machine, owner.Machine, held)
	g.working.Go(func() { put(0) })
	time.Sleep(roundTrip / 2)
	// These puts exceed the revision window, so a sequencer answers them one round trip later.
	for i := range sequencer.MinWindow {
		g.working.Go(func() { put(1 + i) })
	}
	time.Sleep(3 * roundTrip)
	g.coordinator.Kill()
	g.Network.Set(owner.Machine, successor.Machine, held)
	c := g.newClient(successor)
	if _, err := c.Do(context.Background(), putAll(c, []int{leftKey})); err != nil {
		g.Note("%s has not become the sequencer: %v", successor.Name, err)
	}
	g.Network.Set(owner.Machine, successor.Machine, far)
	time.Sleep(roundTrip)
	g.Network.Set(g.coordinator.Machine, owner.Machine, far)
	g.working.Wait()
}
