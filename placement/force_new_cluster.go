package placement

import (
	"fmt"
	"math"
	"math/rand/v2"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A cluster that has permanently lost its quorum can be recreated from one surviving member, as
// with etcd's --force-new-cluster. While the member is stopped, entries are appended directly to
// the placement group's raft log: the removal of all other replicas, and a ForceNewCluster entry.
// Matching entries are appended to the logs of the member's shards. The resulting state depends
// only on the log, so it does not matter when these entries are applied.

// Foreseen is the state that a placement replica will have once it has applied its whole log.
type Foreseen struct{ state *clusterstate.State }

// Foresee loads the state of a stopped replica and applies the rest of its log in memory, without
// modifying the storage. commands must call fn with the command of each log entry after the given
// index.
func Foresee(st clusterstate.Storage, commands func(after uint64, fn func(cmd []byte) error) error) (*Foreseen, error) {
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
	return &Foreseen{state}, nil
}

// State returns the complete state. The caller must not modify it.
func (f *Foreseen) State() *kvdpb.PlacementState { return f.state.Proto() }

// ForceNewCluster applies c to the in-memory state, and returns the encoded command to append to
// the log. The command gives the cluster a new incarnation ID. ForceNewCluster returns an error if
// the replica would reject the command.
func (f *Foreseen) ForceNewCluster(c *kvdpb.ForceNewCluster) ([]byte, error) {
	c = proto.CloneOf(c)
	c.Incarnation = newIncarnation(f.state.Level)
	return f.apply(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ForceNewCluster{ForceNewCluster: c}})
}

// ContinueAt is like ForceNewCluster, but returns the commands that raise the cluster's revision,
// and optionally compact there. Only a serving sequencer may do that, so the commands first give
// the replica a new epoch. The member then starts as after a crash in that epoch.
func (f *Foreseen) ContinueAt(member, replica uint64, revision int64, compact bool) (encoded [][]byte, _ error) {
	epoch := f.state.Own.Epoch + 1
	steps := []*kvdpb.PlacementCommand{
		clusterstate.Command(&kvdpb.Claim{PreviousEpoch: epoch - 1, Member: member, Replica: replica, Incarnation: 1 + rand.Uint64N(math.MaxUint64)}),
		clusterstate.Command(&kvdpb.PlacementServing{Epoch: epoch, WindowEnd: revision + 1}),
	}
	if compact {
		compaction := clusterstate.Command(&kvdpb.CompactHistory{Revision: revision})
		compaction.Epoch = epoch
		steps = append(steps, compaction)
	}
	for _, step := range steps {
		cmd, err := f.apply(step)
		if err != nil {
			return nil, err
		}
		encoded = append(encoded, cmd)
	}
	return encoded, nil
}

func (f *Foreseen) apply(cmd *kvdpb.PlacementCommand) ([]byte, error) {
	if res := f.state.Apply(cmd); res.GetRejection() != kvdpb.PlacementResult_NONE {
		return nil, &RejectedError{res.GetRejection(), res.GetReason()}
	}
	if err := f.state.Check(); err != nil {
		return nil, fmt.Errorf("the state of the new cluster: %w", err)
	}
	b, err := proto.Marshal(cmd)
	if err != nil {
		return nil, fmt.Errorf("encode the command that forces a new cluster: %w", err)
	}
	return b, nil
}
