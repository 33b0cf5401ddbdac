package simulation

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/traffic"
)

// burstTime is the length of a burst, in which clients send requests as fast as they can while a
// fault is injected. Requests account for nearly all of a simulation's CPU time, so clients send
// few of them between bursts.
const burstTime = 60 * time.Millisecond

func (r *round) startWorkloads() {
	var clients []*clientv3.Client
	var names []string
	for _, m := range r.gateways() {
		clients, names = append(clients, m.cli), append(names, m.Name)
	}
	r.watchers = r.traffic.Watch(context.Background(), traffic.Begin, traffic.End, clients, names)
	for _, f := range r.features {
		if f.work != nil {
			f.work(r)
		}
	}
}

// episode injects faults, heals them, and checks that the cluster recovers.
func (r *round) episode() {
	time.Sleep(between(r.rng, 20*time.Millisecond, 500*time.Millisecond))
	if f := pick(r.rng, r.faults); f.leavesServing != nil && r.rng.IntN(r.episodesPerOutage()) == 0 && r.toleratesOneFault() {
		r.outage(f)
	} else if r.rng.IntN(5) < len(r.aims) {
		pick(r.rng, r.aims).play(r)
	} else {
		r.disturbance()
	}
	r.heal()
	healed := r.Now()
	r.checkService()
	r.Note("all members serve %v after healing", r.Now()-healed)
}

// disturbance injects one or two faults shortly before or after it starts an administrative
// operation, such as a split.
func (r *round) disturbance() {
	operationFirst := r.rng.IntN(2) == 0
	if operationFirst {
		r.startOperation(between(r.rng, time.Millisecond, 100*time.Millisecond))
	}
	for range 1 + r.rng.IntN(3)/2 {
		time.Sleep(between(r.rng, time.Millisecond, 300*time.Millisecond))
		r.strike(pick(r.rng, r.faults))
	}
	if !operationFirst {
		r.startOperation(between(r.rng, time.Millisecond, time.Second))
	}
	// Keep the faults active for a random time. The shortest time is far below the election
	// timeout, and the longest exceeds every timeout between members.
	end := r.Now() + between(r.rng, 200*time.Millisecond, 8*time.Second)
	for pause := 50 * time.Millisecond; r.Now() < end; pause = pause * 3 / 2 {
		time.Sleep(min(pause, end-r.Now()))
		for _, m := range r.gateways() {
			r.mixedRequests(m, 2500*time.Microsecond)
		}
	}
}

// strike picks a victim by a random role, such as shard owner or sequencer, and injects the fault
// into that member during a burst of requests.
func (r *round) strike(f fault) (victim *member) {
	coordinator := pick(r.rng, r.gateways())
	role := pick(r.rng, roles)
	if victim = role.find(r, coordinator); victim == nil {
		victim = pick(r.rng, r.members)
	}
	peer := victim // the victim remains its own peer only in a cluster of one member
	if others := r.others(victim); len(others) > 0 {
		if peer = pick(r.rng, roles).find(r, coordinator); peer == nil || peer == victim {
			peer = pick(r.rng, others)
		}
	}
	r.burst(coordinator)
	time.Sleep(between(r.rng, time.Millisecond, burstTime/2))
	event, n := pick(r.rng, []whole.Event{whole.Send, whole.Send, whole.Request, whole.Sync, whole.Synced}), 1+r.rng.IntN(12)
	timeout := burstTime
	if r.rng.IntN(8) == 0 {
		// Occasionally inject the fault at a file rename. Wait longer for that, because files are
		// renamed only by splits, snapshots and flushes.
		event, n, timeout = whole.Rename, 1+r.rng.IntN(3), 500*time.Millisecond
	}
	if victim.Await(event, n, timeout) {
		r.Note("FAULT %s: %s (%s) at %s number %d, peer %s", f, victim.Name, role.name, event, n, peer.Name)
	} else {
		r.Note("FAULT %s: %s (%s), peer %s", f, victim.Name, role.name, peer.Name)
	}
	r.Counts["faults"]++
	f.inject(r, victim, peer)
	return victim
}

// burst starts clients that send requests without pause for a short time.
func (r *round) burst(coordinator *member) {
	for _, m := range r.gateways() {
		if m == coordinator || r.rng.IntN(4) == 0 {
			r.wideTransactions(m, anyKeys)
		}
		if r.rng.IntN(2) == 0 {
			r.mixedRequests(m, burstTime)
		}
	}
	for _, f := range r.features {
		if f.burst != nil {
			f.burst(r, coordinator)
		}
	}
	rng, stop := r.newRand(), closedAfter(500*time.Millisecond)
	r.working.Go(func() { r.watchers.Come(context.Background(), stop, rng) })
}

func closedAfter(d time.Duration) <-chan struct{} {
	c := make(chan struct{})
	time.AfterFunc(d, func() { close(c) })
	return c
}

// mixedRequests starts a client that sends all kinds of requests through a member.
func (r *round) mixedRequests(m *member, duration time.Duration) {
	c, stop := r.newClient(m), closedAfter(duration)
	r.working.Go(func() { c.Work(stop, time.Millisecond) })
}

// wideTransactions starts a client that sends cross-shard transactions. One client in four uses a
// short timeout, and gives up early. The other clients wait long enough to outlast a failover, so
// that the coordinating member can learn the transaction's outcome from the new shard owner.
func (r *round) wideTransactions(m *member, keys func(*rand.Rand) []int) {
	timeout := 15 * time.Second
	if r.rng.IntN(4) == 0 {
		timeout = between(r.rng, 5*time.Millisecond, time.Second)
	}
	r.transactions(m, keys, timeout)
}

// transactions starts a client that sends transactions until one fails or burstTime has passed.
// With a probability of one half, all of the client's transactions also read the range from their
// lowest to their highest written key. That read takes latches in every shard of the range.
func (r *round) transactions(m *member, keys func(*rand.Rand) []int, timeout time.Duration) {
	c, end, readsRange := r.newClient(m), r.Now()+burstTime, r.rng.IntN(2) == 0
	r.working.Go(func() {
		for err := error(nil); err == nil && r.Now() < end; {
			written := keys(c.Rand)
			request := putAll(c, written)
			if readsRange {
				span := &pb.RangeRequest{Key: []byte(traffic.Key(slices.Min(written))), RangeEnd: []byte(traffic.Key(slices.Max(written)) + "\x00")}
				request.Txn.Success = append(request.Txn.Success, history.Part(history.Request{Range: span}))
			}
			err = within(timeout, func(ctx context.Context) error {
				_, err := r.traffic.Recorder.Do(ctx, c.KV, c.ID, c.Member, request)
				return err
			})
		}
	})
}

func anyKeys(rng *rand.Rand) []int { return rng.Perm(traffic.Keys)[:2+rng.IntN(3)] }

// putAll returns a transaction that puts the test keys with the given indexes.
func putAll(c *traffic.Client, keys []int) history.Request {
	txn := &pb.TxnRequest{}
	for _, k := range keys {
		txn.Success = append(txn.Success, history.Part(history.Request{Put: c.Put([]byte(traffic.Key(k)))}))
	}
	return history.Request{Txn: txn}
}
