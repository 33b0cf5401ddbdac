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

// sampleRounds takes one sample of each system per round, and returns the samples grouped by
// system.
func sampleRounds[S any](ctx context.Context, systems []*system, rounds int, sample func(n int, s *system) (S, error)) ([][]S, error) {
	took := make([][]S, len(systems))
	for n := range rounds {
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
