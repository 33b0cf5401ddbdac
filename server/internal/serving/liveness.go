package serving

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/server/internal/host"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/manager"
)

// Whoever asks whether a member is alive ends it if it is not. So that looks at this process alone,
// at what a new start could mend: whether it still reads its disk, writes its log, and applies what
// it should. Lost majorities, other members and a full disk are no reason.

const (
	// standstill is for how long one piece of work must have stood still.
	standstill = time.Minute
	// readPatience is how long a question waits for a read. One that takes longer is slow, not
	// stuck.
	readPatience = 500 * time.Millisecond
)

// liveness answers such questions.
type liveness struct {
	replicas *manager.Manager
	raft     *multiraft.Host
	disks    *host.Disks

	reading localRead
}

// localRead is a read of a store here. There is one at a time, so that a disk that hangs does not
// gather goroutines.
type localRead struct {
	sync.Mutex
	// done is closed when the read has ended; nil while there is none.
	done  chan struct{}
	began time.Time
	err   error
}

// readsHere tells whether this member can read what it has stored.
func (l *liveness) readsHere(ctx context.Context) error {
	r := &l.reading
	r.Lock()
	if r.done == nil {
		r.done, r.began = make(chan struct{}), time.Now()
		go func(done chan struct{}) {
			err := l.readHere()
			r.Lock()
			defer r.Unlock()
			r.done, r.err = nil, err
			close(done)
		}(r.done)
	}
	done, began := r.done, r.began
	r.Unlock()
	wait := time.NewTimer(readPatience)
	defer wait.Stop()
	select {
	case <-done:
		r.Lock()
		defer r.Unlock()
		return r.err
	case <-wait.C:
	case <-ctx.Done():
	}
	if long := time.Since(began); long > standstill {
		return fmt.Errorf("a disk read has been blocked for %v", long.Round(time.Second))
	}
	return nil
}

// readHere looks into the store of one of the shards here. Damage is mended by other means.
func (l *liveness) readHere() error {
	var store *mvcc.Store
	l.replicas.Each(func(r *shard.Replica) bool {
		if r.Broken() == nil && r.Store() != nil && r.Store().Damage() == nil {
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
		return nil // it is just being closed
	}
	if _, err := sn.GetLocal([]byte("liveness")); !errors.Is(err, mvcc.ErrCorrupt) {
		return err
	}
	return nil
}

// progresses tells whether what this process works at gets on.
func (l *liveness) progresses(context.Context) error {
	if l.disks.Waiting() {
		return nil // a new start would make no room on the disk
	}
	if what, long := l.raft.Stands(); long > standstill {
		return fmt.Errorf("%s has made no progress for %v", what, long.Round(time.Second))
	}
	return nil
}
