package cluster

import (
	"errors"
	"fmt"
	"io"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
)

// CorruptStateError reports that the local copy of the cluster state is corrupt. A member cannot
// run without the cluster state, because it then knows neither its peers nor which shards it may
// serve. The other members have full copies.
type CorruptStateError struct {
	Dir string
	Err error
}

func (e *CorruptStateError) Error() string {
	return fmt.Sprintf("the cluster state in %s is damaged, and this member cannot run without it: "+
		"remove the member from the cluster and add it again with an empty data directory, "+
		"or restore a snapshot if it is the only member: %v", e.Dir, e.Err)
}

func (e *CorruptStateError) Unwrap() error { return e.Err }

// containedMachine is a state machine whose corruption stops only its cluster, not the process.
type containedMachine struct {
	multiraft.StateMachine
	onCorrupt func(error)
}

func (m containedMachine) contain(err error) error {
	if errors.Is(err, mvcc.ErrCorrupt) {
		m.onCorrupt(err)
		return fmt.Errorf("%w: %w", multiraft.ErrFailed, err)
	}
	return err
}

func (m containedMachine) Apply(entries []multiraft.Entry) error {
	return m.contain(m.StateMachine.Apply(entries))
}

func (m containedMachine) Sync() error { return m.contain(m.StateMachine.Sync()) }

func (m containedMachine) RecoverFromSnapshot(r io.Reader, stop <-chan struct{}) error {
	return m.contain(m.StateMachine.RecoverFromSnapshot(r, stop))
}

func (m containedMachine) Close() error {
	if err := m.StateMachine.Close(); !errors.Is(err, mvcc.ErrCorrupt) {
		return err
	}
	return nil
}
