package tenants

import (
	"context"
	"sync"
	"time"
)

// maxStagger is the longest time for which one proposal holds up the next; see stagger.
const maxStagger = time.Second

// stagger lets proposals that would conflict run one after another. It is not a lock: a proposal
// that takes longer than maxStagger stops holding up the others. The cluster state rejects
// conflicting proposals, so correctness does not depend on it.
type stagger chan struct{}

func newStagger() stagger { return make(stagger, 1) }

// wait blocks until the previous caller has called its done function, or until maxStagger has
// passed since that caller's wait returned.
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
