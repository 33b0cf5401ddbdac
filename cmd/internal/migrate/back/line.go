package back

import (
	"context"

	"golang.org/x/sync/semaphore"
)

const (
	// lineSteps and lineBytes bound what waits to be sent.
	lineSteps = 1024
	lineBytes = 16 << 20
)

// line is what was received from kvd and waits to be sent, in order. A nil stands where kvd had
// told all for the moment.
type line struct {
	steps chan *step
	room  *semaphore.Weighted
	// first was taken out already, and begins the next bundle.
	first *step
}

func newLine() *line {
	return &line{steps: make(chan *step, lineSteps), room: semaphore.NewWeighted(lineBytes)}
}

// weight is what a step takes of lineBytes.
func weight(s *step) int64 { return int64(min(s.bytes, lineBytes)) }

// put waits for room.
func (l *line) put(ctx context.Context, s *step) error {
	if s != nil {
		if err := l.room.Acquire(ctx, weight(s)); err != nil {
			return context.Cause(ctx)
		}
	}
	select {
	case l.steps <- s:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// take waits until there is something, and returns what may go into one bundle: at most so many
// steps, or one that does not join others where a transaction has so many operations at most. There
// may be none.
func (l *line) take(ctx context.Context, most, mostOps int) (some []*step, err error) {
	next, bytes := l.first, 0
	l.first = nil
	if next == nil {
		select {
		case next = <-l.steps:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	for {
		if next != nil {
			if len(some) > 0 && (len(some) == most || bytes+next.bytes > bundleBytes || !some[0].joins(mostOps) || !next.joins(mostOps)) {
				l.first = next
				return some, nil
			}
			some, bytes = append(some, next), bytes+next.bytes
		}
		select {
		case next = <-l.steps:
		default:
			return some, nil
		}
	}
}

// done makes room for what was sent.
func (l *line) done(steps []*step) {
	for _, s := range steps {
		l.room.Release(weight(s))
	}
}
