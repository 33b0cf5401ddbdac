package multiraft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	sm "github.com/lni/dragonboat/v4/statemachine"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/filter"
)

// failing is a state machine all of whose methods return an error.
type failing struct{ err error }

func (f *failing) Open(<-chan struct{}) (uint64, error) { return 0, f.err }
func (f *failing) Apply([]Entry) error                  { return f.err }
func (f *failing) Sync() error                          { return f.err }
func (f *failing) SyncInBackground() error              { return f.err }
func (f *failing) PrepareSnapshot() (any, error)        { return nil, f.err }
func (f *failing) SaveSnapshot(_ any, w io.Writer, _ <-chan struct{}) error {
	if _, err := w.Write([]byte("x")); err != nil {
		// Deliberately use %v, which loses the wrapped error.
		return fmt.Errorf("while writing: %v", err)
	}
	return f.err
}
func (f *failing) RecoverFromSnapshot(io.Reader, <-chan struct{}) error { return f.err }
func (f *failing) Close() error                                         { return f.err }

type brokenWriter struct{}

func (brokenWriter) Write([]byte) (int, error) { return 0, errors.New("connection reset") }

func adapted(f *failing) (*machine, *[]error) {
	var fatal []error
	h := &Host{log: zap.NewNop(), end: func(err error) { fatal = append(fatal, err) }}
	h.filters = filter.NewChain(context.Background(), filter.Config{})
	h.compactor = newCompactor(h)
	_ = h.cfg.fill() // only the defaults are needed
	h.ctx, h.copier = context.Background(), newCopier(h)
	return &machine{sm: f, r: h.newReplica(4, 2)}, &fatal
}

func TestStateMachineErrorsAreFatal(t *testing.T) {
	disk := errors.New("disk on fire")
	m, fatal := adapted(&failing{disk})
	_, openErr := m.Open(nil)
	_, updateErr := m.Update([]sm.Entry{{Index: 1}})
	_, prepareErr := m.PrepareSnapshot()
	all := []error{openErr, updateErr, prepareErr, m.syncExclusively(), m.SaveSnapshot(capture{hold: &hold{}}, io.Discard, nil),
		m.RecoverFromSnapshot(strings.NewReader(""), nil), m.Close()}
	for _, err := range all {
		require.ErrorIs(t, err, disk)
		require.ErrorContains(t, err, "shard 4 replica 2")
	}
	require.Equal(t, all, *fatal)
	select {
	case <-m.r.closed:
	default:
		t.Fatal("the replica has not ended")
	}
}

func TestStoppedStateMachineOrFailedSnapshotStreamDoesNotExitProcess(t *testing.T) {
	m, fatal := adapted(&failing{fmt.Errorf("given up: %w", ErrStopped)})
	_, err := m.Open(nil)
	require.ErrorIs(t, err, sm.ErrOpenStopped)
	require.ErrorIs(t, m.SaveSnapshot(capture{hold: &hold{}}, io.Discard, nil), sm.ErrSnapshotStopped)
	require.ErrorIs(t, m.RecoverFromSnapshot(strings.NewReader(""), nil), sm.ErrSnapshotStopped)
	require.ErrorIs(t, m.SaveSnapshot(capture{hold: &hold{}}, brokenWriter{}, nil), sm.ErrSnapshotStreaming)
	_, err = m.Lookup(nil)
	require.Error(t, err)
	require.Empty(t, *fatal)
}
