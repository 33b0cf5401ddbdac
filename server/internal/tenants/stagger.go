package tenants

import (
	"context"
	"sync"
	"time"
)

// maxStagger is how long one caller of a stagger can delay the next.
const maxStagger = time.Second

// stagger spaces out proposals that would conflict. It is not a lock: a proposal that takes longer
// than maxStagger no longer delays the others. The cluster state rejects conflicting proposals, so
// correctness does not depend on it.
type stagger chan struct{}

func newStagger() stagger { return make(stagger, 1) }

// wait returns when the previous caller has called done, or has had maxStagger to do so.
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
