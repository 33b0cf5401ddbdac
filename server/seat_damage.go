package server

import (
	"errors"
	"fmt"
	"io"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
)

// shapeMachine reads a tenant's state before raft does, which ends the process where that fails.
func (s *seat) shapeMachine(store *mvcc.Store, dir string, m multiraft.StateMachine) (multiraft.StateMachine, error) {
	if _, err := clusterstate.LoadState(placement.NewStorage(store)); err != nil {
		return nil, &stateDamage{dir, err}
	}
	return fencedMachine{m, func(err error) { s.fail(&stateDamage{dir, err}) }}, nil
}

// fencedMachine is a state machine whose damage ends its seat, and not the process.
type fencedMachine struct {
	multiraft.StateMachine
	damaged func(error)
}

func (m fencedMachine) fence(err error) error {
	if errors.Is(err, mvcc.ErrCorrupt) {
		m.damaged(err)
		return fmt.Errorf("%w: %w", multiraft.ErrBroken, err)
	}
	return err
}

func (m fencedMachine) Apply(entries []multiraft.Entry) error {
	return m.fence(m.StateMachine.Apply(entries))
}

func (m fencedMachine) Sync() error { return m.fence(m.StateMachine.Sync()) }

func (m fencedMachine) RecoverFromSnapshot(r io.Reader, stop <-chan struct{}) error {
	return m.fence(m.StateMachine.RecoverFromSnapshot(r, stop))
}

func (m fencedMachine) Close() error {
	if err := m.StateMachine.Close(); !errors.Is(err, mvcc.ErrCorrupt) {
		return err
	}
	return nil
}
