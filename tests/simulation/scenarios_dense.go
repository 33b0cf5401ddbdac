package simulation

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/traffic"
)

// plannedOperations lists the administrative operations that must not cause a gap in the sequence
// of revisions.
var plannedOperations = []string{"split", "merge", "transfer", "move", "move-leader"}

// operateWithoutFaults runs splits, merges, transfers and moves while clients write through all
// members. No write may fail, no revision may be skipped, and a watch on each member must deliver
// all revisions in order. The rounds with random faults cannot check this, because a fault may skip
// revisions.
func operateWithoutFaults(s *spread) {
	first := s.awaitService(s.members) + 1
	var watches []clientv3.WatchChan
	written := map[int64]bool{}
	for _, m := range s.members {
		watches = append(watches, m.cli.Watch(context.Background(), "", clientv3.WithPrefix(), clientv3.WithRev(first)))
		m.SlowDown(between(s.rng, time.Microsecond, 100*time.Microsecond))
		for range 2 {
			s.startWriter(m, written)
		}
	}
	planned := slices.DeleteFunc(slices.Clone(operations), func(o operation) bool { return !slices.Contains(plannedOperations, o.name) })
	for range 8 {
		s.operate(pick(s.rng, planned), 0, nil)
		s.operating.Wait()
	}
	close(s.stop)
	s.working.Wait()
	revisions := slices.Sorted(maps.Keys(written))
	for i, revision := range revisions {
		if want := first + int64(i); revision != want {
			s.Fail("no write got revision %d; the next one got %d", want, revision)
		}
	}
	s.Counts["writes"] = len(revisions)
	for _, w := range watches {
		s.awaitRevisions(w, first, first+int64(len(revisions))-1)
	}
}

// startWriter starts a client that writes one or two random keys per transaction until the
// workloads are stopped. It adds the revision of each transaction to the given set.
func (s *spread) startWriter(m *member, written map[int64]bool) {
	rng := s.newRand()
	s.working.Go(func() {
		for !s.stopped() {
			var puts []clientv3.Op
			for _, key := range rng.Perm(traffic.Keys)[:1+rng.IntN(2)] {
				puts = append(puts, clientv3.OpPut(traffic.Key(key), "v"))
			}
			s.must("a write through "+m.Name, func(ctx context.Context) error {
				resp, err := m.cli.Txn(ctx).Then(puts...).Commit()
				if err != nil {
					return err
				}
				if written[resp.Header.Revision] {
					return fmt.Errorf("another write also got revision %d", resp.Header.Revision)
				}
				written[resp.Header.Revision] = true
				return nil
			})
			time.Sleep(between(rng, time.Millisecond, 40*time.Millisecond))
		}
	})
}

// awaitRevisions waits until a watch has delivered exactly the revisions from first to last.
func (s *spread) awaitRevisions(w clientv3.WatchChan, first, last int64) {
	for at, expired := first-1, time.After(recoveryTimeout); at < last; {
		select {
		case resp, open := <-w:
			if !open || resp.Err() != nil {
				s.Fail("a watch ended after revision %d: %v", at, resp.Err())
			}
			for _, e := range resp.Events {
				if e.Kv.ModRevision != at && e.Kv.ModRevision != at+1 {
					s.Fail("a watch delivered revision %d after %d", e.Kv.ModRevision, at)
				}
				at = e.Kv.ModRevision
			}
		case <-expired:
			s.Fail("a watch stopped at revision %d of %d", at, last)
		}
	}
}
