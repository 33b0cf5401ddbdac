package chaos

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
)

// resources is a member's resource use.
type resources struct {
	goroutines, fds int
	heap            int64 // bytes in use after a garbage collection, without Pebble's buffers
	// largest is the name of the function that allocated the largest part of the heap.
	largest  string
	replicas int
}

// These constants limit how much a member's resource use may grow during a round before it counts
// as a leak. Each replica has its own goroutines, files and buffers, so the limit rises with every
// replica that the member gains through splits and moves.
const (
	tolerance            = 1.05
	slackGoroutines      = 24 // client streams and watches come and go
	slackFDs             = 24 // compactions change the number of open tables
	slackHeap            = 24 << 20
	goroutinesPerReplica = 24
	fdsPerReplica        = 24
	heapPerReplica       = 4 << 20
)

// measure returns each member's resource use.
func (r *round) measure(ctx context.Context) ([]resources, error) {
	// All members run, so there is no need for the short timeouts of r.shards. Those are below the
	// time for which the list itself may wait for a busy owner.
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Recovery)
	defer cancel()
	list, err := kvdpb.NewShardAdminClient(r.plain[0].ActiveConnection()).List(ctx, &kvdpb.ShardListRequest{})
	if err != nil {
		return nil, fmt.Errorf("counting replicas: %w", err)
	}
	var all []resources
	for _, m := range r.cluster.Members {
		u, err := measure(ctx, m)
		if err != nil {
			return nil, fmt.Errorf("measuring %s: %w", m.Name, err)
		}
		for _, shard := range list.Shards {
			for _, replica := range shard.Replicas {
				if r.ids[replica.MemberId] == m {
					u.replicas++
				}
			}
		}
		all = append(all, u)
	}
	return all, nil
}

func measure(ctx context.Context, m *cluster.Member) (resources, error) {
	var u resources
	var err error
	if u.fds, err = cluster.FDs(m.Pid()); err != nil {
		return u, err
	}
	inUse, err := profileHeap(ctx, m)
	if err != nil {
		return u, err
	}
	families, err := m.Metrics(ctx)
	if err != nil {
		return u, err
	}
	gauge := func(name string) float64 {
		var sum float64
		for _, metric := range families[name].GetMetric() {
			sum += metric.GetGauge().GetValue()
		}
		return sum
	}
	u.goroutines, u.heap = int(gauge("go_goroutines")), int64(gauge("go_memstats_heap_alloc_bytes"))
	if u.goroutines == 0 || u.heap == 0 {
		return u, errors.New("its metrics do not tell goroutines and memory")
	}
	u.heap -= inUse[pebbleAllocator]
	delete(inUse, pebbleAllocator)
	for function, bytes := range inUse {
		if bytes > inUse[u.largest] {
			u.largest = function
		}
	}
	return u, nil
}

// checkResources checks that the members' resource use returns to about its earlier level.
func (r *round) checkResources(ctx context.Context, before []resources, healed time.Time) error {
	deadline := healed.Add(r.cfg.Recovery)
	if soon := time.Now().Add(r.cfg.Recovery / 2); soon.After(deadline) {
		deadline = soon
	}
	var now []resources
	err := until(ctx, deadline, "resources", func(ctx context.Context) error {
		var err error
		if now, err = r.measure(ctx); err != nil {
			return err
		}
		for i, m := range r.cluster.Members {
			b, n := before[i], now[i]
			// Do not lower the limit for a member that has lost replicas. It may have become the
			// owner of more shards, which also takes resources.
			more := max(n.replicas-b.replicas, 0)
			if limit := int(tolerance*float64(b.goroutines)) + slackGoroutines + more*goroutinesPerReplica; n.goroutines > limit {
				return fmt.Errorf("%s has %d goroutines, had %d, may have %d", m.Name, n.goroutines, b.goroutines, limit)
			}
			if limit := int(tolerance*float64(b.fds)) + slackFDs + more*fdsPerReplica; n.fds > limit {
				return fmt.Errorf("%s has %d files open, had %d, may have %d", m.Name, n.fds, b.fds, limit)
			}
			if limit := int64(tolerance*float64(b.heap)) + slackHeap + int64(more)*heapPerReplica; n.heap > limit {
				return fmt.Errorf("%s has %d bytes on its heap, had %d, may have %d; most are from %s", m.Name, n.heap, b.heap, limit, n.largest)
			}
		}
		return nil
	})
	for i, m := range r.cluster.Members {
		if now != nil {
			r.note("%s: goroutines %d, then %d; files %d, then %d; heap %d KiB, then %d KiB; replicas %d, then %d", m.Name,
				before[i].goroutines, now[i].goroutines, before[i].fds, now[i].fds, before[i].heap>>10, now[i].heap>>10, before[i].replicas, now[i].replicas)
		}
	}
	return err
}
