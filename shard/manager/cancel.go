package manager

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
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

func (sp *splitter) beginSplit(ctx context.Context, shard uint64, key []byte) *split {
	s := &split{shard: shard, key: key}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	sp.mu.Lock()
	if sp.mu.splits == nil {
		sp.mu.splits = map[*split]bool{}
	}
	sp.mu.splits[s] = true
	sp.mu.Unlock()
	return s
}

func (sp *splitter) endSplit(s *split) {
	sp.mu.Lock()
	delete(sp.mu.splits, s)
	sp.mu.Unlock()
	s.cancel(nil)
}

// passSplit is called just before a split is proposed to the shard's log. From then on,
// CancelSplits can no longer cancel the split. passSplit fails if the split was already canceled.
func (sp *splitter) passSplit(s *split) error {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	delete(sp.mu.splits, s)
	return nil
}

// CancelSplits cancels this process's running and queued splits of a shard that have not been
// logged yet. It returns their encoded split keys, in order. A child shard that was already
// reserved in the placement group is removed later, in the same way as after a crash.
func (m *Manager) CancelSplits(shard uint64) (keys [][]byte) {
	return m.splits.cancel(shard)
}

func (sp *splitter) cancel(shard uint64) (keys [][]byte) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	for s := range sp.mu.splits {
		if s.shard != shard || s.ctx.Err() != nil {
			continue
		}
		s.cancel(status.Errorf(codes.FailedPrecondition, "kvd: the split of shard %d at %s was cancelled", shard, keyspace.Format(s.key)))
		delete(sp.mu.splits, s)
		keys = append(keys, s.key)
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys
}

// abort removes from the placement group the child shard of a split that was never logged. It
// first confirms with a ReadIndex that this member still owns the parent. A deposed owner may not
// know that it was deposed, and could remove a child that the new owner has reserved. It then calls
// wanted to check that the abort is still due.
func (sp *splitter) abort(ctx context.Context, a action, wanted func(action) bool) error {
	if err := sp.bind(a.shard).ReadIndex(ctx); err != nil {
		return fmt.Errorf("confirm the ownership: %w", err)
	}
	r, ok := sp.replicas.get(a.shard)
	if !ok {
		return nil
	}
	if owner, _ := r.Owner(); owner != sp.member || !wanted(a) {
		return nil
	}
	sp.log.Info("aborting a split that was never logged", zap.Uint64("shard", a.shard), zap.Uint64("child", a.child))
	return sp.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AbortSplit{AbortSplit: &kvdpb.AbortSplit{Child: a.child}}})
}
