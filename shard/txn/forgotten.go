package txn

import (
	"bytes"
	"sync"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// A replica still remembers a committed transaction after its record is removed, for at least
	// forgottenAge and at most twice as long. It may drop the commit earlier if more than
	// maxForgotten other commits follow. Neither limit matters for safety.
	forgottenAge = 30 * time.Second
	maxForgotten = 1 << 15
)

// ForgottenCommits remembers the committed cross-shard transactions whose records were removed
// recently. A shard needs this to respond to a query for the outcome. A missing record alone does
// not show whether the transaction never committed, or committed and was cleaned up
// (invariant 10 of doc.go).
//
// Every replica fills the lists while it applies the log, so a new owner knows which records
// earlier owners removed. The lists are not part of the replicated state.
//
// Invariant: if this shard has recorded a commit and the replica holds no record of it, then
// the commit is in f.recent or f.older, or its revision is at most f.horizon.
// TestRemovedCommitCacheReportsHighestEvictedRevision checks this.
//
// Lookups are rare, because they happen only after a lost response. So a lookup scans the lists,
// and the apply goroutine only has to append to them.
type ForgottenCommits struct {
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

// Add remembers the transaction of the record r if it has committed, and ignores it if it was
// aborted. The apply goroutine calls Add before it removes the record.
func (f *ForgottenCommits) Add(r *kvdpb.TxnRecord) {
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

// SkipTo records that commits up to the given revision may be missing from f. The apply goroutine
// calls it when the replica opens, installs a snapshot or completes a merge. In these cases the
// replica gets state without applying the log entries that produced it. So it has not seen which
// transaction records those entries removed.
func (f *ForgottenCommits) SkipTo(revision int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.horizon = max(f.horizon, revision)
}

// lookup returns the commit revision of a transaction whose record was removed, or 0 if f does not
// remember the transaction. Commits with revisions up to horizon may be missing from f.
func (f *ForgottenCommits) lookup(txn []byte) (revision, horizon int64) {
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

func (f *ForgottenCommits) expire() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rotateLocked()
	f.timer = nil
	if len(f.older) > 0 {
		f.timer = time.AfterFunc(forgottenAge, f.expire)
	}
}

func (f *ForgottenCommits) rotateLocked() {
	for _, c := range f.older {
		f.horizon = max(f.horizon, c.revision)
	}
	f.recent, f.older = nil, f.recent
}

// Close drops everything, so that no timer keeps a closed replica in memory.
func (f *ForgottenCommits) Close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rotateLocked()
	f.rotateLocked()
	if f.timer != nil {
		f.timer.Stop()
	}
}
