package manager

import (
	"bytes"
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// split tracks a running call of Split, so that it can be canceled.
type split struct {
	shard uint64
	key   []byte
	// ctx is derived from the caller's context. CancelSplits can also cancel it, until passSplit is
	// called.
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// reason returns the cancellation cause if the split was canceled, and otherwise err.
func (s *split) reason(err error) error {
	if cause := context.Cause(s.ctx); status.Code(cause) == codes.FailedPrecondition {
		return cause
	}
	return err
}

func (m *Manager) beginSplit(ctx context.Context, shard uint64, key []byte) *split {
	s := &split{shard: shard, key: key}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	m.mu.Lock()
	m.mu.splits[s] = true
	m.mu.Unlock()
	return s
}

func (m *Manager) endSplit(s *split) {
	m.mu.Lock()
	delete(m.mu.splits, s)
	m.mu.Unlock()
	s.cancel(nil)
}

// passSplit is called just before a split is proposed to the shard's log. From then on,
// CancelSplits can no longer cancel the split. passSplit fails if the split was already canceled.
func (m *Manager) passSplit(s *split) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	delete(m.mu.splits, s)
	return nil
}

// CancelSplits cancels this process's running and queued splits of a shard that have not been
// logged yet. It returns their encoded split keys, in order. A child shard that was already
// reserved in the placement group is removed later, in the same way as after a crash.
func (m *Manager) CancelSplits(shard uint64) (keys [][]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for s := range m.mu.splits {
		if s.shard != shard || s.ctx.Err() != nil {
			continue
		}
		s.cancel(status.Errorf(codes.FailedPrecondition, "kvd: the split of shard %d at %s was cancelled", shard, keyspace.Format(s.key)))
		delete(m.mu.splits, s)
		keys = append(keys, s.key)
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys
}
