package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/tests/internal/whole"
)

// restartWithSlowDisks restarts all members with a minimum sync time, so that they have never seen
// a faster sync. It returns the sequencer once that owns all shards.
func (s *spread) restartWithSlowDisks(sync time.Duration) (leader *member) {
	for _, m := range s.members {
		m.Kill()
		m.MinSyncTime = sync
	}
	for _, m := range s.members {
		m.Start()
	}
	s.awaitService(s.members)
	s.eventually("the sequencer owns all shards", func(context.Context) error {
		leader = s.sequencer()
		if leader == nil || slices.ContainsFunc(s.keys, func(key string) bool { return s.owner(key) != leader }) {
			return errors.New("another member owns a shard")
		}
		return s.idle()
	})
	return leader
}

// powerOffAfterBackgroundSync checks that a write is on the leader's disk when it is acknowledged.
// Only the leader and one follower get the write, and that follower is then lost.
func powerOffAfterBackgroundSync(s *spread) {
	leader := s.restartWithSlowDisks(2 * time.Millisecond)
	near, far := s.others(leader)[0], s.others(leader)[1]
	s.must("a first put", func(ctx context.Context) error { return s.putAndGet(ctx, leader, s.keys[0]) })
	s.setLinks(far, s.others(far), whole.Link{Cut: true}, whole.Link{Cut: true})
	leader.MinSyncTime = 100 * time.Millisecond
	s.must("a put", func(ctx context.Context) error {
		_, err := leader.cli.Put(ctx, "acknowledged", "yes")
		return err
	})
	s.Note("FAULT blackout, after which %s stays off", near.Name)
	for _, m := range s.members {
		m.PowerOff()
	}
	s.setLinks(far, s.others(far), whole.Link{}, whole.Link{})
	leader.MinSyncTime = 0
	leader.Start()
	far.Start()
	s.eventually("a read", func(ctx context.Context) error {
		got, err := far.cli.Get(ctx, "acknowledged")
		if err == nil && got.Count == 0 {
			s.Fail("an acknowledged write is lost")
		}
		return err
	})
}

// medianPut returns the median latency of puts from 20 clients, each with its own key.
func (s *spread) medianPut(via *member, pause time.Duration) time.Duration {
	var took []time.Duration
	var clients sync.WaitGroup
	for client := range 20 {
		rng := rand.New(rand.NewPCG(s.seed, uint64(client)))
		clients.Go(func() {
			for put := range 16 {
				time.Sleep(between(rng, 0, pause))
				began := s.Now()
				s.must("a put", func(ctx context.Context) error {
					_, err := via.cli.Put(ctx, fmt.Sprint(s.keys[client%len(s.keys)], "/", client), "v")
					return err
				})
				// The first puts let the owner measure its commits.
				if put >= 8 {
					took = append(took, s.Now()-began)
				}
			}
		})
	}
	clients.Wait()
	slices.Sort(took)
	return took[len(took)/2]
}

// countConcurrentPuts checks that a put does not wait for the commits of other clients. The delays
// are far above the random ones of the simulated network and disks.
func countConcurrentPuts(s *spread) {
	const roundTrip, syncTime = 200 * time.Millisecond, 60 * time.Millisecond
	leader := s.restartWithSlowDisks(0)
	far := whole.Link{Delay: roundTrip / 2}
	for _, m := range s.members {
		s.setLinks(m, s.others(m), far, far)
	}
	check := func(unit string, cost time.Duration, limit float64) {
		got := float64(s.medianPut(leader, cost)) / float64(cost)
		if s.Note("concurrent puts take %.2f %s", got, unit); got > limit {
			s.Fail("concurrent puts take %.2f %s, and the limit is %.2f", got, unit, limit)
		}
	}
	check("round trips", roundTrip, 1.25)
	leader = s.restartWithSlowDisks(syncTime)
	check("times a round trip and a sync", roundTrip+syncTime, 1.4)
}
