package simulation

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/tests/internal/whole"
)

// The scenarios in this file slow down the links, so that a request reliably arrives while an
// earlier one is being committed. The rounds with random faults rarely produce this timing.

// stagger starts the calls one after the other with a gap between them, and waits for all.
func stagger(gap time.Duration, calls ...func()) {
	var running sync.WaitGroup
	for _, call := range calls {
		running.Go(call)
		time.Sleep(gap)
	}
	running.Wait()
}

// racedLease is a lease whose revocation overlaps with another request.
type racedLease struct {
	*spread
	via *member
	id  clientv3.LeaseID
}

func (s *spread) grantRaced(via *member) racedLease {
	// Wait until the Raft entries of the previous test case have been committed.
	time.Sleep(2 * roundTrip)
	l := racedLease{spread: s, via: via}
	s.must("a grant", func(ctx context.Context) error {
		resp, err := via.cli.Grant(ctx, 3600)
		if err == nil {
			l.id = resp.ID
		}
		return err
	})
	return l
}

// attach returns a function that puts a key with the lease. The function accepts the error that the
// lease was not found, because the lease may have been revoked.
func (l racedLease) attach(key string) func() {
	return func() {
		l.must("a put with a lease", func(ctx context.Context) error {
			if _, err := l.via.cli.Put(ctx, key, "v", clientv3.WithLease(l.id)); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
				return err
			}
			return nil
		})
	}
}

func (l racedLease) revoke() {
	l.must("a revocation", func(ctx context.Context) error {
		resp, err := l.via.cli.Revoke(ctx, l.id)
		if err == nil {
			l.checkNoKeys(resp.Header.Revision)
		}
		return err
	})
}

func (l racedLease) checkNoKeys(revision int64) {
	for _, kv := range l.get(l.via, "k", clientv3.WithPrefix(), clientv3.WithRev(revision)).Kvs {
		if kv.Lease == int64(l.id) {
			l.Fail("key %s outlives the revocation of its lease", kv.Key)
		}
	}
}

// raceWithRevocations runs lease revocations concurrently with other requests. It does so for keys
// in the shard that stores the lease records, and for keys in another shard.
func raceWithRevocations(s *spread) {
	owner := s.delayLinks()
	defer s.stopWorking()
	for _, key := range []string{secondShardKey, firstShardKey} {
		for _, race := range []func(l racedLease, gap time.Duration){
			func(l racedLease, _ time.Duration) { l.attach(key)(); l.revoke() },
			func(l racedLease, gap time.Duration) { stagger(gap, l.attach(key), l.revoke) },
			func(l racedLease, gap time.Duration) { stagger(gap, l.revoke, l.attach(key)) },
			func(l racedLease, gap time.Duration) { l.attach(key)(); stagger(gap, l.attach(key+"2"), l.revoke) },
			func(l racedLease, gap time.Duration) { l.attach(key)(); stagger(gap, l.revoke, l.attach(key+"2")) },
			func(l racedLease, gap time.Duration) {
				l.attach(key)()
				stagger(gap, l.detach(key), l.revoke)
				l.checkKept(key)
			},
			func(l racedLease, gap time.Duration) {
				l.attach(key)()
				stagger(gap, l.revoke, l.detach(key))
				l.checkKept(key)
			},
			func(l racedLease, _ time.Duration) { l.revokeAndGrantAgain(key) },
		} {
			// The requests take different numbers of round trips before they commit.
			for _, gap := range []time.Duration{roundTrip / 2, 3 * roundTrip / 2, 5 * roundTrip / 2} {
				l := s.grantRaced(owner)
				race(l, gap)
				l.checkNoKeys(0)
			}
		}
	}
}

func (l racedLease) detach(key string) func() {
	return func() { l.do(l.via, clientv3.OpPut(key, "detached")) }
}

func (l racedLease) checkKept(key string) {
	if l.get(l.via, key).Count == 0 {
		l.Fail("a revocation deletes key %s, which no longer has the lease", key)
	}
}

func (l racedLease) revokeAndGrantAgain(key string) {
	l.attach(key)()
	l.revoke()
	l.must("granting the ID of a revoked lease", func(ctx context.Context) error {
		_, err := pb.NewLeaseClient(l.via.cli.ActiveConnection()).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: int64(l.id), TTL: 3600})
		return err
	})
}

// checkChains sends several requests for one key while a put of that key is being committed, so
// that they all share the next Raft commit. Each request must have read the key as it was at the
// revision in its response.
func checkChains(s *spread) {
	owner := s.delayLinks()
	defer s.stopWorking()
	s.checkChain(owner, "k00/hot")
}

// checkCrossShardChains checks concurrent requests for one key, as checkChains does, but with
// transactions that also write a key in another shard. It also checks the latency of such
// transactions, and the previous values in the watch events that a follower delivers.
func checkCrossShardChains(s *spread) {
	owner := s.delayLinks()
	defer s.stopWorking()
	s.checkChain(owner, firstShardKey, clientv3.OpPut(secondShardKey, "v"))
	s.checkChain(owner, secondShardKey, clientv3.OpPut(firstShardKey, "v"))

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	watch := s.others(owner)[0].cli.Watch(ctx, firstShardKey, clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	<-watch
	s.working.Go(func() {
		for resp := range watch {
			for _, e := range resp.Events {
				if e.PrevKv.GetVersion() != e.Kv.Version-1 {
					s.Fail("the event of version %d has the previous version %d", e.Kv.Version, e.PrevKv.GetVersion())
				}
			}
		}
	})
	for _, hot := range []struct{ key, otherShard string }{{firstShardKey, secondShardKey}, {secondShardKey, firstShardKey}} {
		withHotKey := func(key string) preparation {
			return timedOp(clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut(hot.key, "v"), clientv3.OpPut(key, "v")}, nil))
		}
		// Each transaction writes the hot key and the client's own key. For one client in four,
		// both keys are in the same shard. The limit allows three round trips for the previous
		// group and the transaction's own, and one for the confirmation.
		prefixes := []string{hot.otherShard, hot.otherShard, hot.otherShard, hot.key}
		s.checkMedian(concurrentLoad{"transactions that share " + hot.key, owner, prefixes, withHotKey}, roundTrip, 4)
	}
}

// checkChain sends several overlapping reads and writes of one key, and checks that each read saw
// the key as it was at the revision in its response. The extra operations, if any, are added to
// each write.
func (s *spread) checkChain(owner *member, key string, also ...clientv3.Op) {
	get, puts := clientv3.OpGet(key), append(also, clientv3.OpPut(key, "v"))
	put := clientv3.OpTxn(nil, puts, nil)
	first := s.do(owner, put).Txn().Header.Revision
	// A cross-shard transaction may respond to the client before its commit decision is committed
	// in Raft. Wait for that Raft commit, which releases the transaction's latches.
	time.Sleep(2 * roundTrip)
	var checks []func()
	saw := func(kvs []*mvccpb.KeyValue, revision int64) {
		checks = append(checks, func() {
			if want := s.get(owner, key, clientv3.WithRev(revision)).Kvs[0]; !proto.Equal(kvs[0], want) {
				s.Fail("a request has read {%v} at revision %d, but the key was {%v}", kvs[0], revision, want)
			}
		})
	}
	// putIfBelow reads the key, and writes it if its revision is below a bound.
	putIfBelow := func(bound int64) func() {
		return func() {
			below := []clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "<", bound)}
			resp := s.do(owner, clientv3.OpTxn(below, append([]clientv3.Op{get}, puts...), []clientv3.Op{get})).Txn()
			kvs, revision := resp.Responses[0].GetResponseRange().Kvs, resp.Header.Revision
			if resp.Succeeded != (kvs[0].ModRevision < bound) {
				s.Fail("the compare %d < %d has the result %v", kvs[0].ModRevision, bound, resp.Succeeded)
			}
			if resp.Succeeded {
				revision--
			}
			saw(kvs, revision)
		}
	}
	write := func() { s.do(owner, put) }
	readDuringChain := func() {
		time.Sleep(roundTrip)
		resp := s.get(owner, key)
		saw(resp.Kvs, resp.Header.Revision)
	}
	stagger(roundTrip/20, write, write, putIfBelow(1), write, putIfBelow(1), write, putIfBelow(first+1000), readDuringChain)
	for _, check := range checks {
		check()
	}
}

// checkEarlyEvents tests the parallel commit protocol for cross-shard transactions. That protocol
// lets a follower deliver a transaction's watch events before the commit decision has reached the
// follower. Once the events are delivered, a serializable read and a new watch on that follower
// must also see the transaction.
func checkEarlyEvents(s *spread) {
	owner := s.delayLinks()
	defer s.stopWorking()
	via := s.others(owner)[0]
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	// No watch exists yet, so a later watch must read this event from the store.
	first := s.do(via, clientv3.OpPut(firstShardKey, "v")).Put().Header.Revision
	time.Sleep(3 * roundTrip)
	live := via.cli.Watch(ctx, firstShardKey, clientv3.WithCreatedNotify())
	<-live
	// Warm up the watch with one put, so that later events arrive without extra delay. A new watch
	// on an idle shard is slow at first, because the member must ask the shard's owner how far the
	// shard has advanced.
	s.do(via, clientv3.OpPut(firstShardKey, "v"))
	s.expectEvents(live, first+1, first+1)
	for revision := first + 2; revision < first+5; revision++ {
		time.Sleep(3 * roundTrip)
		s.working.Go(func() { s.do(owner, putInBothShards) })
		s.expectEvents(live, revision, revision)
		s.working.Go(func() {
			if got := s.get(via, firstShardKey, clientv3.WithSerializable()).Kvs[0].ModRevision; got < revision {
				s.Fail("a serializable read returns revision %d after the event of revision %d", got, revision)
			}
		})
		late := via.cli.Watch(ctx, firstShardKey, clientv3.WithRev(first))
		s.expectEvents(late, first, revision)
	}
}

// expectEvents reads events from the watch, and fails the scenario unless they have exactly the
// revisions in the range [next, last], in order.
func (s *spread) expectEvents(w clientv3.WatchChan, next, last int64) {
	for expired := time.After(recoveryTimeout); next <= last; {
		select {
		case resp, open := <-w:
			if !open || resp.Err() != nil {
				s.Fail("a watch ended before revision %d: %v", next, resp.Err())
			}
			for _, e := range resp.Events {
				if e.Kv.ModRevision != next {
					s.Fail("a watch delivers revision %d instead of %d", e.Kv.ModRevision, next)
				}
				next++
			}
		case <-expired:
			s.Fail("a watch did not deliver revision %d", next)
		}
	}
}

// bypassAuthAtOutdatedGateway enables authentication while one member gets no Raft messages. That
// member still forwards anonymous requests, which the owner must reject.
func bypassAuthAtOutdatedGateway(s *spread) {
	const key = "k00/hot"
	s.awaitService(s.members)
	owner := s.awaitSoleOwner()
	outdated, other := s.others(owner)[0], s.others(owner)[1]
	lease := s.grantRaced(outdated)
	s.must("adding root", func(ctx context.Context) error {
		_, addUser := owner.cli.UserAdd(ctx, "root", "secret")
		_, grant := owner.cli.UserGrantRole(ctx, "root", "root")
		return errors.Join(addUser, grant)
	})
	time.Sleep(roundTrip)
	far := whole.Link{Delay: roundTrip / 2}
	s.setLinks(other, []*member{owner}, far, far)
	s.setLinks(outdated, s.others(outdated), whole.Link{}, whole.Link{Cut: true, Only: whole.RaftConns})
	s.must("enabling authentication", func(ctx context.Context) error { _, err := owner.cli.AuthEnable(ctx); return err })
	root := s.connect(owner.ClientURL(), s.logIn(owner, "root"))
	asRoot := func(what string, call func(context.Context) error) func() { return func() { s.must(what, call) } }
	write := asRoot("a put", func(ctx context.Context) error { _, err := root.Put(ctx, key, "root"); return err })
	// The anonymous requests are expected to fail. Ignore their errors, and check below that they
	// had no effect.
	anonymous := func(call func(context.Context) error) func() { return func() { _ = within(time.Second, call) } }
	stagger(roundTrip/10, write, write,
		anonymous(func(ctx context.Context) error { _, err := outdated.cli.Put(ctx, key, "anonymous"); return err }),
		anonymous(func(ctx context.Context) error { _, err := outdated.cli.Revoke(ctx, lease.id); return err }))
	s.must("an anonymous request has no effect", func(ctx context.Context) error {
		got, err := root.Get(ctx, key)
		if err != nil {
			return err
		}
		if value := string(got.Kvs[0].Value); value != "root" {
			return fmt.Errorf("the key has the value %q", value)
		}
		_, err = root.KeepAliveOnce(ctx, lease.id)
		return err
	})
	list := within(time.Second, func(ctx context.Context) error { _, err := outdated.cli.Leases(ctx); return err })
	keys := within(time.Second, func(ctx context.Context) error {
		_, err := outdated.cli.TimeToLive(ctx, lease.id, clientv3.WithAttachedKeys())
		return err
	})
	if list == nil || keys == nil {
		s.Fail("an anonymous client can query leases: the list returns %v, and the keys %v", list, keys)
	}
}
