package simulation

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A store of many gigabytes would cost too much CPU time. So the data, the bandwidth and the Raft
// log are all scaled down, until a copy takes longer than kvd's timeouts and its log retention.
const (
	slowCopiesFeature = "slow-copies"
	// These bandwidths are in bytes per second.
	fastBandwidth = 100 << 20
	slowBandwidth = 128 << 10
	// bulkPrefix begins the keys of the bulk data. They are in the first shard, whatever splits
	// occur.
	bulkPrefix     = "bulk/"
	bulkValueBytes = 32 << 10
	// requestTimeout is kvd's and etcd's default time limit for a request.
	requestTimeout = 7 * time.Second
	// retainedEntries is an upper bound of the length of a Raft log with the flags briefRetention.
	retainedEntries = 50
	// steadyInterval is the pause between the writes that accompany a copy.
	steadyInterval = 120 * time.Millisecond
)

var briefRetention = []string{"--snapshot-count=30", "--snapshot-catchup-entries=5"}

// loadBulk writes as much incompressible data as a slow connection carries in copyTime. It
// then slows the network down.
func (r *round) loadBulk(t *tenant, via *member, copyTime time.Duration) {
	value := make([]byte, bulkValueBytes)
	r.Network.Bandwidth = fastBandwidth
	for range int(copyTime.Seconds() * slowBandwidth / bulkValueBytes) {
		_, _ = rand.Read(value) // crypto/rand is deterministic in the simulator
		r.until(recoveryTimeout, "loading bulk data", func(ctx context.Context) error {
			return t.put(ctx, via, fmt.Sprint(bulkPrefix, r.bulkBytes), value...)
		})
		r.bulkBytes += len(value)
	}
	r.Network.Bandwidth = slowBandwidth
}

func slowDownCopies(r *round) {
	r.loadBulk(newTenant("", 0), r.members[0], between(r.rng, 2*time.Second, 8*time.Second))
}

// steadily calls write at the given interval until stop is closed. It ignores failed writes.
func (r *round) steadily(interval time.Duration, stop <-chan struct{}, write func(ctx context.Context, n int) error) {
	r.working.Go(func() {
		for n := 0; ; n++ {
			select {
			case <-stop:
				return
			case <-time.After(interval):
			}
			if within(time.Second, func(ctx context.Context) error { return write(ctx, n) }) == nil {
				r.Counts["steady writes"]++
			}
		}
	})
}

// copyUnderWrites is an episode in which a member falls behind the Raft log of the shard with the
// bulk data. The member must catch up while the writes continue. Faults interrupt half of the
// copies.
func (r *round) copyUnderWrites() {
	lagging := r.bulkHolder()
	via := r.others(lagging)[0]
	write := func(ctx context.Context, _ int) error {
		_, err := via.cli.Put(ctx, bulkPrefix+"steady", "")
		return r.noteBulkShardWrite(err)
	}
	r.Note("FAULT kill: %s, until it needs a copy", lagging.Name)
	lagging.Kill()
	// A copy may skip the files that the member already has.
	r.loadBulk(newTenant("", 0), via, requestTimeout+time.Second)
	for n := range retainedEntries {
		r.until(failoverTimeout, "writing without "+lagging.Name, func(ctx context.Context) error { return write(ctx, n) })
	}
	stop := make(chan struct{})
	defer close(stop)
	r.steadily(steadyInterval, stop, write)
	r.heal()
	if r.rng.IntN(2) == 0 {
		time.Sleep(between(r.rng, 100*time.Millisecond, requestTimeout))
		r.disturbance()
		r.heal()
	}
	r.checkService()
	r.until(completionTimeout, lagging.Name+" catches up under steady writes", func(ctx context.Context) error {
		return lagging.probe(ctx, "/readyz")
	})
}

// bulkHolder returns a random member with a replica of the bulk data.
func (r *round) bulkHolder() (holder *member) {
	r.until(recoveryTimeout, "listing the shards", func(context.Context) error {
		shards, err := r.members[0].shards(callTimeout)
		if err == nil {
			holder = r.member(pick(r.rng, slices.DeleteFunc(shards[0].Replicas, func(p *kvdpb.ShardReplica) bool {
				return !slices.Contains(r.gateways(), r.member(p.MemberName))
			})).MemberName)
		}
		return err
	})
	return holder
}

// noteBulkShardWrite records the result of a write for countCopies, and returns it.
func (r *round) noteBulkShardWrite(err error) error {
	if err == nil {
		r.bulkShardWrites = append(r.bulkShardWrites, r.Now())
	}
	return err
}

// countCopies counts the bulk transfers that outlasted the request timeout or the log retention.
func countCopies(r *round) {
	for _, t := range r.Network.Transfers {
		if t.Ended-t.Began > requestTimeout {
			r.Counts["copies longer than a timeout"]++
		}
		first, _ := slices.BinarySearch(r.bulkShardWrites, t.Began)
		if last, _ := slices.BinarySearch(r.bulkShardWrites, t.Ended); last-first > retainedEntries {
			r.Counts["copies longer than the log"]++
		}
	}
}
