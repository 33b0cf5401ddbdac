package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/whole"
)

// The scenarios in this file measure the latency of concurrent clients' requests in network round
// trips. They add link and disk delays that are far larger than the simulator's random delays, so
// that the added delays dominate.

// concurrentLoad is an operation that 20 clients repeat through one member.
type concurrentLoad struct {
	name string
	via  *member
	// Each client has its own key, which begins with one of prefixes.
	prefixes  []string
	operation func(key string) preparation
}

func timedPut(key string) preparation { return timedOp(clientv3.OpPut(key, "v")) }

// checkMedian runs the load, and fails the scenario if the median latency exceeds limit * unit. The
// unit is typically the time of one round trip.
func (s *spread) checkMedian(l concurrentLoad, unit time.Duration, limit float64) {
	var took []time.Duration
	var clients sync.WaitGroup
	for client := range 20 {
		rng := rand.New(rand.NewPCG(s.seed, uint64(client)))
		prepare := l.operation(fmt.Sprint(l.prefixes[client%len(l.prefixes)], "/", client))
		clients.Go(func() {
			for n := range 16 {
				s.must(l.name, func(ctx context.Context) error {
					timed, err := prepare(ctx, l.via.cli)
					if err != nil {
						return err
					}
					time.Sleep(time.Duration(rng.Int64N(int64(unit))))
					began := s.Now()
					// Ignore each client's first 8 requests, during which the shard owner is still
					// measuring its round-trip times.
					err = timed()
					if n >= 8 {
						took = append(took, s.Now()-began)
					}
					return err
				})
			}
		})
	}
	clients.Wait()
	slices.Sort(took)
	got := float64(took[len(took)/2]) / float64(unit)
	s.Note("concurrent %s take %.2f times %v", l.name, got, unit)
	if got > limit {
		s.Fail("concurrent %s take %.2f times %v, and the limit is %.2f", l.name, got, unit, limit)
	}
}

// countConcurrentPuts checks that a put does not wait for the commits of other clients. It takes
// one round trip for its confirmation, and one for its commit.
func countConcurrentPuts(s *spread) {
	const roundTrip, syncTime = 200 * time.Millisecond, 60 * time.Millisecond
	leader := s.restartWithSlowDisks(0)
	far := whole.Link{Delay: roundTrip / 2}
	for _, m := range s.members {
		s.setLinks(m, s.others(m), far, far)
	}
	s.checkMedian(concurrentLoad{"puts", leader, s.keys, timedPut}, roundTrip, 2.25)
	leader = s.restartWithSlowDisks(syncTime)
	s.checkMedian(concurrentLoad{"puts with slow syncs", leader, s.keys, timedPut}, 2*roundTrip+syncTime, 1.25)
}

// putBetweenReservations checks that groups without effects, which reserve a shard many times
// during one commit, neither delay its puts nor exceed its limit on log entries in flight.
func putBetweenReservations(s *spread) {
	owner := s.delayLinks()
	defer s.stopWorking()
	exists := clientv3.Compare(clientv3.Version(firstShardKey), ">", 0)
	s.working.Go(func() {
		for !s.stopped() {
			s.do(owner, clientv3.OpTxn([]clientv3.Cmp{exists}, []clientv3.Op{putInBothShards}, nil))
			time.Sleep(roundTrip / 50)
		}
	})
	s.checkMedian(concurrentLoad{"puts next to failing compares", owner, s.keys[:1], timedPut}, roundTrip, 3)
}

// countConcurrentRevocations checks that a lease revocation does not wait for the revocations of
// other clients.
func countConcurrentRevocations(s *spread) {
	owner := s.delayLinks()
	defer s.stopWorking()
	s.checkMedian(concurrentLoad{"revocations", owner, []string{secondShardKey}, timedRevocation}, roundTrip, 3.6)
	s.checkMedian(concurrentLoad{"revocations in another shard", owner, []string{firstShardKey}, timedRevocation}, roundTrip, 7.9)
}

// countAtRemoteOwner checks the request latency at a shard owner that has a slow link to the
// sequencer:
//
//   - A read must not wait for any other request. It must still reflect the writes that other
//     owners have acknowledged.
//   - A put must not wait for reads. It may wait while the owner gets revisions for earlier writes
//     from the sequencer.
func countAtRemoteOwner(s *spread) {
	s.awaitService(s.members)
	near, remote := s.members[0], s.members[1]
	ownedBy := func(m *member) []string {
		return slices.DeleteFunc(slices.Clone(s.keys), func(key string) bool { return s.owner(key) != m })
	}
	nearKey, remoteKeys := ownedBy(near)[0], ownedBy(remote)
	far := whole.Link{Delay: roundTrip / 2}
	s.setLinks(remote, s.others(remote), far, far)
	defer s.stopWorking()
	var acknowledged int64
	s.working.Go(func() {
		for !s.stopped() {
			acknowledged = s.do(near, clientv3.OpPut(nearKey, "v")).Put().Header.Revision
			time.Sleep(roundTrip / 4)
		}
	})
	get := func(key string) preparation {
		return func(ctx context.Context, cli *clientv3.Client) (func() error, error) {
			return func() error {
				least := acknowledged
				got, err := cli.Get(ctx, key)
				if err == nil && got.Header.Revision < least {
					s.Fail("a read returns revision %d after a write has returned %d", got.Header.Revision, least)
				}
				return err
			}, nil
		}
	}
	reads, puts := concurrentLoad{"reads", remote, remoteKeys, get}, concurrentLoad{"puts", remote, remoteKeys, timedPut}
	s.checkMedian(reads, roundTrip, 1.5)
	s.checkMedian(puts, roundTrip, 2.6)
	puts.name = "puts next to reads"
	for _, key := range remoteKeys {
		s.working.Go(func() {
			for !s.stopped() {
				s.get(remote, key)
			}
		})
	}
	s.checkMedian(puts, roundTrip, 4.4)
}
