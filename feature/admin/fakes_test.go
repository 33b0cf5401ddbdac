package admin

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/version"
)

// cluster combines the real placement state machine, without a Raft log, with fake member reports.
// Shard owners complete operations immediately unless a test overrides that.
type cluster struct {
	t  *testing.T
	mu struct {
		sync.Mutex
		state   *clusterstate.State
		view    *clusterstate.View
		index   uint64
		changed chan struct{}
		// owners maps each shard to its owner.
		owners map[uint64]uint64
	}
	// carryOut is called after each command is applied, and simulates how the shard owners react.
	// The before hook is called before each command.
	carryOut func(*kvdpb.PlacementCommand)
	before   func(*kvdpb.PlacementCommand)
	// afterLostResponse makes the next UpdateRepeated send its command twice, and runs in between.
	afterLostResponse func()
	// lost are members that are not connected.
	lost map[uint64]bool
	// full holds the members that have no capacity left.
	full map[uint64]bool
	// bytes is the size of every shard.
	bytes  int64
	leader uint64
	// leaderErrors are the results of the next calls of SubmitMerge.
	leaderErrors []error
	// listed is the result of ListOperations.
	listed *kvdpb.ListOperationsResponse
}

// self is the member under test. It has no replica, so it must query other members.
const self = 100

func newCluster(t *testing.T, members int, splitKeys ...string) (*cluster, *Operations) {
	c := &cluster{t: t, leader: self, lost: map[uint64]bool{}, full: map[uint64]bool{}}
	c.mu.state, c.mu.changed, c.mu.owners = clusterstate.NewState(), make(chan struct{}), map[uint64]uint64{}
	c.carryOut = c.own
	c.do(testutil.InitCluster(t, clusterstate.FirstShards, members, splitKeys...))
	c.do(&kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 10})
	c.do(&kvdpb.PlacementServing{Epoch: 1, WindowEnd: 100})
	c.do(&kvdpb.RaiseLevel{Level: uint32(version.Level10), Members: c.View().Everybody()})
	for _, d := range c.Map().Live() {
		c.mu.owners[d.Shard] = d.Replicas[0].Member
	}
	o := NewOperations(OperationsConfig{
		Member: self, Alive: func(m uint64) bool { return !c.lost[m] }, QueryReplica: c.replicaStatus, Logger: zap.NewNop(),
		MaxShards: func() uint64 { return 0 },
		CheckCapacity: func(_ context.Context, members []uint64) error {
			for _, m := range members {
				if c.full[m] {
					return status.Errorf(codes.ResourceExhausted, "member %d has no room", m)
				}
			}
			return nil
		},
	})
	o.cfg.Reports = &poll.Reports{Alive: func(uint64) bool { return false }}
	o.placement, o.router = c, c
	o.cfg.Conn = func(uint64) (*grpc.ClientConn, error) { return nil, errors.New("no network") }
	return c, o
}

// do applies a command that is expected to succeed.
func (c *cluster) do(cmd any) *kvdpb.PlacementResult {
	c.t.Helper()
	wrapped, ok := cmd.(*kvdpb.PlacementCommand)
	if !ok {
		wrapped = clusterstate.Command(cmd)
	}
	res := c.apply(wrapped)
	require.Equal(c.t, kvdpb.PlacementResult_NONE, res.Rejection, res.Reason)
	return res
}

func (c *cluster) apply(cmd *kvdpb.PlacementCommand) *kvdpb.PlacementResult {
	c.mu.Lock()
	defer c.mu.Unlock()
	cmd.Epoch = c.mu.state.Own.Epoch
	res := c.mu.state.Apply(cmd)
	c.mu.index++
	c.mu.view = c.mu.state.View(c.mu.view, c.mu.index)
	close(c.mu.changed)
	c.mu.changed = make(chan struct{})
	return res
}

// own simulates how the shard owners react to a command.
func (c *cluster) own(cmd *kvdpb.PlacementCommand) {
	switch what := cmd.Command.(type) {
	case *kvdpb.PlacementCommand_PreferOwner:
		if p := what.PreferOwner; p.Member != 0 {
			c.mu.Lock()
			c.mu.owners[p.Shard] = p.Member
			c.mu.Unlock()
		}
	case *kvdpb.PlacementCommand_AddReplica:
		id := what.AddReplica.Shard
		c.do(promote(id, newest(c.Map().ByID(id))))
		if old := what.AddReplica.Replaces; old != 0 {
			c.do(drop(id, old))
		}
	case *kvdpb.PlacementCommand_RemoveReplica:
		c.do(drop(what.RemoveReplica.Shard, what.RemoveReplica.Replica))
	case *kvdpb.PlacementCommand_RebuildReplica:
		r := what.RebuildReplica
		if r.Cancel {
			return
		}
		c.do(remove(c.Map().ByID(r.Shard), r.Replica))
		c.do(drop(r.Shard, r.Replica))
		c.do(promote(r.Shard, newest(c.Map().ByID(r.Shard))))
	case *kvdpb.PlacementCommand_BeginMerge:
		m := c.Map().ByID(what.BeginMerge.Left).Merge
		c.do(surrendered(m))
		c.do(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_MergeDone{MergeDone: &kvdpb.MergeDone{Left: m.Left, Attempt: m.Attempt}}})
	case *kvdpb.PlacementCommand_AbortMerge:
		m := what.AbortMerge
		c.do(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_MergeAborted{MergeAborted: &kvdpb.MergeAborted{Left: m.Left, Attempt: m.Attempt}}})
	}
}

func promote(shard, replica uint64) *kvdpb.PlacementCommand {
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_PromoteReplica{PromoteReplica: &kvdpb.PromoteReplica{Shard: shard, Replica: replica}}}
}

func drop(shard, replica uint64) *kvdpb.PlacementCommand {
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_DropReplica{DropReplica: &kvdpb.DropReplica{Shard: shard, Replica: replica}}}
}

func remove(d *kvdpb.Descriptor, replica uint64) *kvdpb.PlacementCommand {
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RemoveReplica{
		RemoveReplica: &kvdpb.RemoveReplica{Shard: d.Shard, Config: d.Config, Replica: replica}}}
}

func surrendered(m *kvdpb.Merge) *kvdpb.PlacementCommand {
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_MergeSurrendered{MergeSurrendered: &kvdpb.MergeSurrendered{
		Left: m.Left, Attempt: m.Attempt,
	}}}
}

// corrupt marks a member's replica of a shard as diverged.
func (c *cluster) corrupt(member, shard uint64) {
	c.do(&kvdpb.RaiseAlarm{Alarm: &kvdpb.Alarm{Member: member, Type: kvdpb.Alarm_CORRUPT, Shards: []uint64{shard}}})
}

// members returns the members that have a replica of a shard.
func (c *cluster) members(shard uint64) (all []uint64) {
	for _, r := range c.Map().ByID(shard).GetReplicas() {
		all = append(all, r.Member)
	}
	return all
}

func (c *cluster) owner(shard uint64) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.owners[shard]
}

// replicaStatus returns the simulated status of a member's replica.
func (c *cluster) replicaStatus(_ context.Context, member, id uint64) (*kvdpb.ReplicaStatus, error) {
	if c.lost[member] {
		return nil, errors.New("not connected")
	}
	return &kvdpb.ReplicaStatus{Shard: id, OwnerMember: c.owner(id), Phase: string(shard.PhaseServing)}, nil
}

func (c *cluster) Update(_ context.Context, cmd *kvdpb.PlacementCommand) (*kvdpb.PlacementResult, error) {
	if c.before != nil {
		c.before(cmd)
	}
	if err := clusterstate.CheckProposal(c.View(), cmd); err != nil {
		return nil, &placement.RejectedError{Rejection: kvdpb.PlacementResult_INVALID, Reason: err.Error()}
	}
	res := c.apply(cmd)
	if res.Rejection != kvdpb.PlacementResult_NONE {
		return res, &placement.RejectedError{Rejection: res.Rejection, Reason: res.Reason}
	}
	c.carryOut(cmd)
	return res, nil
}

func (c *cluster) UpdateRepeated(ctx context.Context, cmd *kvdpb.PlacementCommand) (repeated bool, err error) {
	_, err = c.Update(ctx, cmd)
	between := c.afterLostResponse
	if between == nil {
		return false, err
	}
	c.afterLostResponse = nil
	between()
	_, err = c.Update(ctx, cmd)
	return true, err
}

func (c *cluster) Barrier(ctx context.Context) error { return ctx.Err() }

func (c *cluster) Changed() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.changed
}

func (c *cluster) View() *clusterstate.View {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.view
}

func (c *cluster) Map() *clusterstate.Map { return c.View().Map }

func (c *cluster) Serving() bool { return false }

func (c *cluster) SequencerMember() uint64 { return c.leader }

func (c *cluster) MoveSequencer(context.Context, uint64) error { return rpctypes.ErrGRPCNotLeader }

func (c *cluster) ScheduleNow(context.Context, placement.LoadSource) []string { return nil }

func (c *cluster) ScheduleLoad(context.Context, placement.LoadSource) {}

// SubmitMerge runs a real scheduler until the merge has begun.
func (c *cluster) SubmitMerge(ctx context.Context, left, right uint64) (uint64, error) {
	if len(c.leaderErrors) > 0 {
		err := c.leaderErrors[0]
		c.leaderErrors = c.leaderErrors[1:]
		return 0, err
	}
	s := scheduler.New()
	op, err := s.Merge(left, right, 0)
	require.NoError(c.t, err)
	for !op.Ended && op.Attempt == 0 {
		steps, _ := s.Decide(scheduler.Snapshot{View: c.View()}, 0)
		require.True(c.t, op.Ended || op.Attempt != 0 || len(steps) > 0, "the merge is stuck")
		for _, step := range steps {
			res, err := c.Update(ctx, step.Command)
			s.Report(step, res, err)
		}
	}
	return op.Attempt, op.Err
}

func (c *cluster) WithdrawMerge(context.Context, uint64) (left, right uint64, err error) {
	return 0, 0, nil
}

func (c *cluster) ListOperations(context.Context) (*kvdpb.ListOperationsResponse, error) {
	return c.listed, nil
}

func (c *cluster) Shard(ctx context.Context, id uint64) (router.ShardInfo, error) {
	st, err := c.replicaStatus(ctx, c.owner(id), id)
	if err == nil {
		st.SizeBytes = c.bytes
	}
	return router.ShardInfo{Descriptor: c.Map().ByID(id), Status: st}, err
}

func (c *cluster) Split(context.Context, []byte) (left, right *kvdpb.Descriptor, err error) {
	return nil, nil, errors.New("no shard is split here")
}
