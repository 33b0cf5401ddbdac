package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
)

const (
	// stableLayout is the time without a change of the shard layout after which adaptation ends.
	stableLayout   = 45 * time.Second
	layoutInterval = 5 * time.Second
)

// adaptation describes the time in which kvd's scheduler adapted to a workload.
type adaptation struct {
	Seconds int   `json:"seconds"`
	Failed  int64 `json:"failed"`
	// Errors counts the failed requests by their error.
	Errors map[string]int64 `json:"errors,omitempty"`
}

// adapt runs the workload until the shard layout is stable or the time is up.
func (c *scaleCluster) adapt(ctx context.Context) (a adaptation, err error) {
	if c.kind != kindKvd || c.o.method.AdaptSeconds == 0 {
		return a, nil
	}
	l, err := c.underLoad(ctx, func(*scaleLoad) error {
		limited, cancel := context.WithTimeout(ctx, fromSeconds(c.o.method.AdaptSeconds))
		defer cancel()
		var history layoutHistory
		began, shown := time.Now(), ""
		for limited.Err() == nil {
			// An overloaded cluster may not respond. Its layout then counts as changing.
			shards, err := c.cluster.Shards(limited, c.o.kvctl)
			if layout := describeLayout(shards, c.cluster.Members); err == nil && layout != shown {
				fmt.Printf("  %s after %.0f s: %s\n", c.name, time.Since(began).Seconds(), layout)
				shown = layout
			}
			if history.unchangedFor(shards, time.Now()) >= stableLayout {
				break
			}
			select {
			case <-time.After(layoutInterval):
			case <-limited.Done():
			}
		}
		a.Seconds = int(time.Since(began).Round(time.Second).Seconds())
		return ctx.Err()
	})
	if err != nil {
		return a, err
	}
	a.Failed, a.Errors = l.mu.errors, l.mu.failures
	fmt.Printf("  %s adapted for %d s, in which %d requests failed\n", c.name, a.Seconds, a.Failed)
	for _, text := range slices.Sorted(maps.Keys(a.Errors)) {
		fmt.Printf("    %d times: %s\n", a.Errors[text], text)
	}
	return a, nil
}

// layoutHistory remembers when the shard layout last changed.
type layoutHistory struct {
	last  string
	since time.Time
}

// unchangedFor records a layout, and returns for how long it has been in place. An unknown layout
// and an operation in progress count as changes.
func (h *layoutHistory) unchangedFor(shards []cluster.Shard, now time.Time) time.Duration {
	layout := ""
	for _, s := range shards {
		if !s.Whole(len(s.Replicas)) {
			layout = ""
			break
		}
		layout += fmt.Sprintln(s.ID, s.Owner.Name, slices.Sorted(slices.Values(s.Voters())))
	}
	if layout == "" || layout != h.last {
		h.last, h.since = layout, now
	}
	return now.Sub(h.since)
}

// describeLayout counts the shards that each member owns, and its voting replicas.
func describeLayout(shards []cluster.Shard, members []*cluster.Member) string {
	owned, held := make([]int, len(members)), make([]int, len(members))
	for i, m := range members {
		for _, s := range shards {
			if s.Owner != nil && s.Owner.Name == m.Name {
				owned[i]++
			}
			if slices.Contains(s.Voters(), m.Name) {
				held[i]++
			}
		}
	}
	return fmt.Sprintf("owners %v, replicas %v", owned, held)
}
