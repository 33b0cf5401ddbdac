package placement

import (
	"fmt"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Foresee loads the state of a stopped replica and applies the rest of its log in memory, without
// modifying the storage. commands must call fn with the command of each log entry after the given
// index.
func Foresee(st clusterstate.Storage, commands func(after uint64, fn func(cmd []byte) error) error) (*kvdpb.PlacementState, error) {
	state, err := clusterstate.LoadState(st)
	if err != nil {
		return nil, err
	}
	m := &Machine{state: state}
	err = commands(st.AppliedIndex(), func(cmd []byte) error {
		_, err := m.applyOne(cmd)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read the log of the placement group: %w", err)
	}
	if err := state.Check(); err != nil {
		return nil, fmt.Errorf("placement state at the end of the log: %w", err)
	}
	return state.Proto(), nil
}
