package multiraft

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	sm "github.com/lni/dragonboat/v4/statemachine"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/transfer"
)

// Entry is one committed command. The state machine may retain Cmd but must not modify it. Apply
// sets Result and Data, which the proposer gets in its Outcome.
type Entry struct {
	Index  uint64
	Cmd    []byte
	Result uint64
	Data   []byte
}

// StateMachine is the replicated state of one replica. Open is called first and Close last, each
// once. Close is called without Open if the replica stops early. Apply, Sync, PrepareSnapshot,
// RecoverFromSnapshot and Close never overlap, but SaveSnapshot runs concurrently with Apply. No
// method may call the Host. Any error except those named below exits the process, so report a
// rejected command in Entry.Result.
//
// ErrFailed does not exit the process. The replica continues to vote and to acknowledge entries
// until it is stopped, but Close is the only method that is still called. Proposals end with an
// unknown outcome, reads fail with ErrFailed, and the log keeps the entries that the state machine
// has not made durable.
type StateMachine interface {
	// Open returns the index of the last applied entry. On a replica's first start, the index must
	// be 0, even if the state machine already holds data. Later, it must never be below the index
	// that was applied when the last successful Sync or SyncInBackground began. Open may return
	// ErrStopped when stop is closed.
	Open(stop <-chan struct{}) (applied uint64, err error)
	// Apply applies entries in index order. The slice is reused. A call that blocks delays every
	// shard that shares the worker.
	Apply(entries []Entry) error
	// Sync makes all applied entries durable. It is called after RecoverFromSnapshot, and before
	// each snapshot that SyncInBackground cannot sync instead.
	Sync() error
	// SyncInBackground is like Sync, but may be called at any time after Open, even after Close.
	// Its errors do not exit the process: before a snapshot, the host then calls Sync, and handles
	// only that result.
	SyncInBackground() error
	// PrepareSnapshot captures the current state, and must be fast. Its result is always passed to
	// SaveSnapshot.
	PrepareSnapshot() (any, error)
	// SaveSnapshot writes the captured state and releases it. It may return ErrStopped when stop is
	// closed. An error from w aborts only this snapshot, and is not fatal.
	SaveSnapshot(captured any, w io.Writer, stop <-chan struct{}) error
	// RecoverFromSnapshot replaces the state. It may return ErrStopped when stop is closed. The
	// next Open must then find the old state or no state, never a mix of old and new.
	RecoverFromSnapshot(r io.Reader, stop <-chan struct{}) error
	Close() error
}

// machine adapts a StateMachine to Dragonboat.
type machine struct {
	sm      StateMachine
	r       *replica
	entries []Entry
	// exclusive keeps Apply from overlapping a Sync that Dragonboat has not called.
	exclusive sync.Mutex
	// installed is the index of the newest copy that has replaced the state.
	installed atomic.Uint64
	// synced is the index that the last Sync has made durable.
	synced atomic.Uint64
}

var _ sm.IOnDiskStateMachine = (*machine)(nil)

// fail ends the process because of a state machine's error.
func (m *machine) fail(doing string, err error) error {
	err = m.explain(doing, err)
	m.r.host.end(err)
	return err
}

func (m *machine) explain(doing string, err error) error {
	err = fmt.Errorf("multiraft: shard %d replica %d: %s: %w", m.r.shard, m.r.id, doing, err)
	m.r.host.log.Error("state machine failed; exiting", zap.Error(err))
	return err
}

func (m *machine) Open(stop <-chan struct{}) (uint64, error) {
	m.r.stopping = stop
	if m.r.failed.Load() {
		// Do not open a broken state machine. Dragonboat still requires an applied index that is
		// not below the last snapshot, so return the index that the snapshot has recorded.
		ss, err := m.r.host.logs.Load().GetSnapshot(m.r.shard, m.r.id)
		if err != nil {
			return 0, m.fail("open", err)
		}
		return ss.OnDiskIndex, nil
	}
	applied, err := m.sm.Open(stop)
	if errors.Is(err, ErrStopped) {
		return 0, fmt.Errorf("%w: %w", sm.ErrOpenStopped, err)
	}
	if err != nil {
		return 0, m.fail("open", err)
	}
	if err := m.checkLogIsCurrent(applied); err != nil {
		err = m.explain("open", err)
		if tell := m.r.host.cfg.OnFatal; tell != nil {
			tell(err)
		}
		m.r.openFailed.Store(true)
		m.r.changed.signal()
		<-stop
		return 0, fmt.Errorf("%w: %w", sm.ErrOpenStopped, err)
	}
	m.r.machine.Store(m)
	if c, ok := m.sm.(transfer.Copyable); ok {
		m.r.store = c.Copies()
		m.r.inbox.keepFor(resumeTimeout) // a restart may have interrupted a copy
	}
	m.r.applied.Store(applied)
	m.r.snapshotAt.Store(m.r.snapshotIndex())
	return applied, nil
}

// checkLogIsCurrent returns an error if the Raft log ends before the last applied entry. With such
// a log, the replica would receive new entries at indexes that it considers applied, and would skip
// those entries.
func (m *machine) checkLogIsCurrent(applied uint64) error {
	last, err := m.r.host.logs.Load().Last(m.r.shard, m.r.id)
	if err != nil {
		return err
	}
	if applied > last {
		return fmt.Errorf("%w: the log in %s ends at entry %d, and entry %d was applied", ErrLogLost, m.r.host.cfg.Dir, last, applied)
	}
	return nil
}

func (m *machine) Update(in []sm.Entry) ([]sm.Entry, error) {
	defer m.r.host.filters.Backlog.Applied(&m.r.filters, in[len(in)-1].Index)
	if opened := m.r.inside.Load(); opened != nil {
		opened.Applying()
	}
	m.exclusive.Lock()
	defer m.exclusive.Unlock()
	if m.r.failed.Load() {
		return in, nil
	}
	all := m.entries[:0]
	for i := range in {
		all = append(all, Entry{Index: in[i].Index, Cmd: in[i].Cmd})
	}
	m.r.applied.Store(in[len(in)-1].Index)
	began := time.Now()
	m.r.applyingFrom.Store(in[0].Index)
	m.r.applying.Begin()
	defer m.r.applying.End()
	if err := m.sm.Apply(all); errors.Is(err, ErrFailed) {
		m.r.markFailed("apply", err)
		return in, nil
	} else if err != nil {
		return nil, m.fail("apply", err)
	}
	m.r.host.counters.appliedBatch(len(all), time.Since(began))
	for i := range in {
		in[i].Result = sm.Result{Value: all[i].Result, Data: all[i].Data}
	}
	clear(all)
	m.entries = all
	m.r.host.compactor.check()
	m.r.host.compactor.scheduleIfDue(m.r)
	return in, nil
}

var errLookup = errors.New("multiraft: state machines are not read through the log")

// Lookup is unused, because readers access the state machine directly.
func (m *machine) Lookup(any) (any, error) { return nil, errLookup }

// capture is the state for one outgoing snapshot: the hold's checkpoint if it has one, and
// otherwise the result of the state machine's PrepareSnapshot.
type capture struct {
	hold  *hold
	state any
}

func (m *machine) PrepareSnapshot() (any, error) {
	if m.r.failed.Load() {
		return nil, sm.ErrSnapshotStopped
	}
	o := m.r.beginCopy()
	if o.checkpoint != nil {
		return capture{hold: o}, nil
	}
	captured, err := m.sm.PrepareSnapshot()
	if errors.Is(err, ErrFailed) {
		m.r.markFailed("prepare a snapshot", err)
		return nil, fmt.Errorf("%w: %w", sm.ErrSnapshotStopped, err)
	}
	if err != nil {
		return nil, m.fail("prepare a snapshot", err)
	}
	return capture{o, captured}, nil
}

func (m *machine) SaveSnapshot(captured any, w io.Writer, stop <-chan struct{}) error {
	sink := &sinkWriter{w: w}
	c := captured.(capture)
	var err error
	if o := c.hold; o.checkpoint != nil {
		_, err = sink.Write(reference{o.id, o.checkpoint.Index}.encode())
	} else {
		m.r.streaming.Store(true)
		err = m.sm.SaveSnapshot(c.state, sink, stop)
		m.r.streaming.Store(false)
	}
	m.r.holds.update(c.hold, func() error { return err })
	switch {
	case err == nil:
		return nil
	case sink.err != nil:
		// Writing to the snapshot stream failed. Report the stream's own error, because the error
		// that the state machine returned may not wrap it.
		return fmt.Errorf("%w: %w", sm.ErrSnapshotStreaming, sink.err)
	case errors.Is(err, ErrStopped), errors.Is(err, ErrFailed):
		// Cancel only this snapshot, and keep the replica running. Do that for ErrFailed too: part
		// of the state is unreadable, but Apply may still work.
		return fmt.Errorf("%w: %w", sm.ErrSnapshotStopped, err)
	}
	return m.fail("save a snapshot", err)
}

func (m *machine) RecoverFromSnapshot(r io.Reader, stop <-chan struct{}) error {
	c := &m.r.host.counters
	c.restoring.Add(1)
	defer c.restoring.Add(-1)
	if m.r.failed.Load() {
		return skipSnapshot(r)
	}
	err := m.restore(r, stop)
	if errors.Is(err, ErrFailed) {
		m.r.markFailed("recover from a snapshot", err)
		return skipSnapshot(r)
	}
	if errors.Is(err, ErrStopped) {
		return fmt.Errorf("%w: %w", sm.ErrSnapshotStopped, err)
	}
	if err != nil {
		return m.fail("recover from a snapshot", err)
	}
	c.restored.Add(1)
	m.r.snapshotAt.Store(m.r.snapshotIndex())
	return nil
}

// restore installs the copy that a snapshot refers to, or the state that it contains.
func (m *machine) restore(r io.Reader, stop <-chan struct{}) error {
	head, err := io.ReadAll(io.LimitReader(r, int64(referenceBytes)))
	if err != nil {
		return err
	}
	if ref, ok := decodeReference(head); ok && m.r.store != nil {
		if err = m.r.store.Install(ref.index); err == nil {
			m.installed.Store(ref.index)
		}
		return errors.Join(err, skipSnapshot(r))
	}
	return m.sm.RecoverFromSnapshot(io.MultiReader(bytes.NewReader(head), r), stop)
}

// skipSnapshot discards a snapshot. Dragonboat requires it to be read to the end.
func skipSnapshot(r io.Reader) error {
	_, err := io.Copy(io.Discard, r)
	return err
}

func (m *machine) Close() error {
	defer m.r.finished()
	m.r.stopCopies()
	if err := m.sm.Close(); err != nil {
		return m.fail("close", err)
	}
	return nil
}

// sinkWriter remembers the error of the stream that a snapshot is written to.
type sinkWriter struct {
	w   io.Writer
	err error
}

func (s *sinkWriter) Write(b []byte) (int, error) {
	n, err := s.w.Write(b)
	if err != nil {
		s.err = err
	}
	return n, err
}

// markFailed records that the state machine has failed, and stops proposals on this replica.
func (r *replica) markFailed(doing string, err error) {
	r.failed.Store(true)
	r.leading.Store(false)
	r.changed.signal()
	r.host.log.Error("a replica is broken", zap.Uint64("shard", r.shard), zap.Uint64("replica", r.id),
		zap.String("doing", doing), zap.Error(err))
}
