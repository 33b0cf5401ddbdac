package health

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/manager"
)

// A member that fails a liveness check is restarted. The checks therefore cover only what a restart
// could fix: whether this process still reads its disk, writes its log and applies entries. Lost
// quorum, other members and a full disk do not count.

const (
	// stuckAfter is how long an operation must make no progress to count as stuck.
	stuckAfter = time.Minute
	// readTimeout is how long a liveness check waits for a disk read. A slower read does not fail
	// the check until it has been blocked for stuckAfter.
	readTimeout = 500 * time.Millisecond
)

// liveness implements the checks of /livez.
type liveness struct {
	replicas      *manager.Manager
	raft          *multiraft.Host
	waitsForSpace func() bool

	reading localRead
}

// localRead is a read of a local store. Only one runs at a time, so that a hanging disk does not
// accumulate goroutines.
type localRead struct {
	sync.Mutex
	// done is closed when the current read ends. It is nil while no read is running.
	done  chan struct{}
	began time.Time
	err   error
}

// checkRead checks that this member can read its data.
func (l *liveness) checkRead(ctx context.Context) error {
	r := &l.reading
	r.Lock()
	if r.done == nil {
		r.done, r.began = make(chan struct{}), time.Now()
		go func(done chan struct{}) {
			err := l.readStore()
			r.Lock()
			defer r.Unlock()
			r.done, r.err = nil, err
			close(done)
		}(r.done)
	}
	done, began := r.done, r.began
	r.Unlock()
	wait := time.NewTimer(readTimeout)
	defer wait.Stop()
	select {
	case <-done:
		r.Lock()
		defer r.Unlock()
		return r.err
	case <-wait.C:
	case <-ctx.Done():
	}
	if long := time.Since(began); long > stuckAfter {
		return fmt.Errorf("a disk read has been blocked for %v", long.Round(time.Second))
	}
	return nil
}

// readStore reads from one local replica. It ignores corruption, which a restart would not fix.
func (l *liveness) readStore() error {
	var store *mvcc.Store
	l.replicas.Each(func(r *shard.Replica) bool {
		if r.Failed() == nil && r.Store() != nil && r.Store().Damage() == nil {
			store = r.Store()
		}
		return store == nil
	})
	if store == nil {
		return nil
	}
	sn := store.NewSnapshot()
	defer sn.Close()
	if sn.Err() != nil {
		return nil // the store is being closed
	}
	if _, err := sn.GetLocal([]byte("liveness")); !errors.Is(err, mvcc.ErrCorrupt) {
		return err
	}
	return nil
}

// checkProgress checks that Raft's workers are not stuck.
func (l *liveness) checkProgress(context.Context) error {
	if l.waitsForSpace() {
		return nil // a restart would not free disk space
	}
	if what, long := l.raft.Stands(); long > stuckAfter {
		return fmt.Errorf("%s has made no progress for %v", what, long.Round(time.Second))
	}
	return nil
}
