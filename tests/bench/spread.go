package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

// replicas is the number of replicas per shard, if there are enough members.
const replicas = 3

// spread assigns the shards to the members round-robin, so that all members own and replicate
// equally many. It disables automatic balancing to keep that placement.
func (s *system) spread(ctx context.Context, o *options) error {
	for _, setting := range []string{"balance-owners", "balance-replicas", "owners-follow-sequencer"} {
		if _, err := s.kvctl(ctx, o, "cluster", "settings", "set", setting, "off"); err != nil {
			return err
		}
	}
	if _, err := s.kvctl(ctx, o, "cluster", "settings", "set", "replicas", fmt.Sprint(replicas)); err != nil {
		return err
	}
	var all []cluster.Shard
	if err := poll(ctx, 100*time.Millisecond, func() (err error) {
		all, err = s.cluster.Shards(ctx, o.kvctl, o.clientFlags()...)
		return errors.Join(err, probe.Settled(all, min(replicas, len(s.cluster.Members))))
	}); err != nil {
		return err
	}
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, shard := range all {
		wg.Go(func() { errs[i] = s.place(ctx, o, shard, i) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// place makes member i the owner of a shard, and puts the other replicas on the following members,
// wrapping around at the end of the list.
func (s *system) place(ctx context.Context, o *options, shard cluster.Shard, i int) error {
	members := s.cluster.Members
	var want []string
	for n := range min(replicas, len(members)) {
		want = append(want, members[(i+n)%len(members)].Name)
	}
	have := shard.Voters()
	has := func(names []string) func(string) bool {
		return func(name string) bool { return slices.Contains(names, name) }
	}
	from, to := slices.DeleteFunc(slices.Clone(have), has(want)), slices.DeleteFunc(slices.Clone(want), has(have))
	if len(from) != len(to) {
		return fmt.Errorf("shard %d has its replicas on %v", shard.ID, have)
	}
	for n := range from {
		if _, err := s.kvctl(ctx, o, "shard", "move", fmt.Sprint(shard.ID), from[n], to[n]); err != nil {
			return err
		}
	}
	_, err := s.kvctl(ctx, o, "shard", "transfer", fmt.Sprint(shard.ID), want[0])
	return err
}
