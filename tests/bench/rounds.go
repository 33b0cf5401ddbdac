package main

import (
	"context"
	"fmt"
	"slices"
)

// stores returns the systems that store data, which excludes the empty server.
func (o *options) stores() []string {
	return slices.DeleteFunc(slices.Clone(o.systems), func(s string) bool { return s == kindEmpty })
}

// takeTurns calls part for each system in turn, while the processes of the other systems are
// paused. at is the system's index. The round number n rotates which system goes first.
func takeTurns(ctx context.Context, systems []*system, n int, part func(at int, s *system) error) error {
	for i := range systems {
		at := (i + n) % len(systems)
		s := systems[at]
		if err := s.thaw(ctx); err != nil {
			return err
		}
		if err := part(at, s); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		if err := s.freeze(); err != nil {
			return err
		}
	}
	return nil
}

const (
	// A result is clearly above or below its floor once one verdict leads by clearLead rounds.
	// Until then, up to maxExtraRounds rounds are added. All rounds count toward the median.
	clearLead      = 3
	maxExtraRounds = 30
)

// tally holds, for each floor, the number of rounds that kept it minus the number that missed it.
type tally map[string]int

func (t tally) add(floor string, kept bool) {
	if kept {
		t[floor]++
	} else {
		t[floor]--
	}
}

func (t tally) clear() bool {
	for _, lead := range t {
		if max(lead, -lead) < clearLead {
			return false
		}
	}
	return true
}

// mayAddRound reports whether a benchmark that has the given rounds may get another one, because
// its verdict is not clear. A run with very few rounds is only a trial.
func (o *options) mayAddRound(rounds int) bool {
	return (o.gate || o.suite.floors || o.suite.figures) && o.pairs >= clearLead && rounds < o.pairs+maxExtraRounds
}

// sampleRounds takes one sample of each system per round, and returns the samples grouped by
// system. If floors are checked, it adds rounds while they disagree about the floor of one of the
// given columns.
func sampleRounds[S any](
	ctx context.Context, o *options, systems []*system, columns []column[S], sample func(n int, s *system) (S, error),
) ([][]S, error) {
	took := make([][]S, len(systems))
	for n := 0; n < o.pairs || o.mayAddRound(n) && !columnFloorsClear(systems, took, columns); n++ {
		err := takeTurns(ctx, systems, n, func(at int, s *system) error {
			one, err := sample(n, s)
			took[at] = append(took[at], one)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return took, nil
}
