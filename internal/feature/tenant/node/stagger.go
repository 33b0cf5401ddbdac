package node

import (
	"context"
	"sync"
	"time"
)

// maxStagger is the longest time for which one proposal holds up the next; see stagger.
const maxStagger = time.Second

// stagger makes proposals that would conflict wait for each other, so that they normally run one at
// a time. Unlike a lock, it does not guarantee that: the next proposal starts after maxStagger even
// if the previous one is still running. Correctness does not depend on stagger, because the cluster
// rejects conflicting proposals.
type stagger chan struct{}

func newStagger() stagger { return make(stagger, 1) }

// wait blocks until the previous proposal has finished or has been running for maxStagger. The
// caller must call done when its own proposal has finished.
func (s stagger) wait(ctx context.Context) (done func(), err error) {
	select {
	case s <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	release := sync.OnceFunc(func() { <-s })
	timer := time.AfterFunc(maxStagger, release)
	return func() {
		timer.Stop()
		release()
	}, nil
}
