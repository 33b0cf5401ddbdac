package shard

import (
	"bytes"
	"sync"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// After the record of a committed transaction is removed, a replica remembers the commit for
	// one to two times forgottenAge. It drops the commit earlier if more than maxForgotten other
	// commits follow. Neither limit matters for safety.
	forgottenAge = 30 * time.Second
	maxForgotten = 1 << 15
)

// forgottenCommits remembers the cross-shard commits whose records were removed recently. With it,
// the shard that decides a transaction (its anchor) can tell a transaction that never committed
// from one whose record is gone (invariant 8 of txnParts). Every replica fills it while it applies
// the log, so a new owner knows which records earlier owners removed. It is not part of the
// replicated state.
//
// Invariant: if this shard is the anchor of a commit and the replica holds no record of it, then
// the commit is in f.recent or f.older, or its revision is at most f.horizon.
// TestRemovedCommitCacheReportsHighestEvictedRevision checks this.
//
// Lookups happen only after a lost response. So they scan the lists, and the apply goroutine only
// appends.
type forgottenCommits struct {
	mu            sync.Mutex
	recent, older []forgottenCommit
	horizon       int64
	// timer periodically drops the commits in f.older, and then moves the commits in f.recent to
	// f.older. It runs only while there are commits to drop.
	timer *time.Timer
}

type forgottenCommit struct {
	txn      []byte
	revision int64
}

// add remembers the commit in r, and ignores an abort. The apply goroutine calls it before it
// removes the record.
func (f *forgottenCommits) add(r *kvdpb.TxnRecord) {
	if r.GetRevision() == 0 {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.recent) == maxForgotten {
		f.rotateLocked()
	}
	f.recent = append(f.recent, forgottenCommit{txn: r.GetTxn(), revision: r.GetRevision()})
	if f.timer == nil {
		f.timer = time.AfterFunc(forgottenAge, f.expire)
	}
}

// skipTo raises the horizon, the revision up to which commits may be missing from f. The apply
// goroutine calls it when the replica takes over state without applying the log that produced it:
// when it opens, installs a snapshot or completes a merge. That log may have removed the record of
// any commit up to revision.
func (f *forgottenCommits) skipTo(revision int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.horizon = max(f.horizon, revision)
}

// lookup returns the commit revision of a transaction whose record was removed, or 0 if f does not
// remember the transaction. Commits with revisions up to horizon may be missing from f.
func (f *forgottenCommits) lookup(txn []byte) (revision, horizon int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, generation := range [][]forgottenCommit{f.recent, f.older} {
		for _, c := range generation {
			if bytes.Equal(c.txn, txn) {
				return c.revision, f.horizon
			}
		}
	}
	return 0, f.horizon
}

func (f *forgottenCommits) expire() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rotateLocked()
	f.timer = nil
	if len(f.older) > 0 {
		f.timer = time.AfterFunc(forgottenAge, f.expire)
	}
}

func (f *forgottenCommits) rotateLocked() {
	for _, c := range f.older {
		f.horizon = max(f.horizon, c.revision)
	}
	f.recent, f.older = nil, f.recent
}

// close drops everything, so that no timer keeps a closed replica in memory.
func (f *forgottenCommits) close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rotateLocked()
	f.rotateLocked()
	if f.timer != nil {
		f.timer.Stop()
	}
}
