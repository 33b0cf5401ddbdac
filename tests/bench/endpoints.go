package main

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// endpoints returns the members' client URLs, with the leader's URL either first or last. A
// benchmark with a single client uses the first URL, and requests to a follower take one more
// network hop. The fixed order therefore keeps the result independent of which member won the
// election.
func (s *system) endpoints(ctx context.Context, leaderFirst bool) ([]string, error) {
	all := s.cluster.Endpoints()
	if s.kind == kindEmpty || len(all) == 1 {
		return all, nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	cli, err := s.cluster.Client()
	if err != nil {
		return nil, err
	}
	defer cli.Close()
	err = untilDone(ctx, func(ctx context.Context) error {
		for i, url := range all {
			status, err := cli.Status(ctx, url)
			if err != nil {
				return err
			}
			if status.Leader == status.Header.MemberId {
				all = placeLeader(all, i, leaderFirst)
				return nil
			}
		}
		return fmt.Errorf("%s has no leader", s.name)
	})
	return all, err
}

// placeLeader rotates the endpoints so that the one at index leader is first or last.
func placeLeader(all []string, leader int, first bool) []string {
	if !first {
		leader++
	}
	return slices.Concat(all[leader:], all[:leader])
}
