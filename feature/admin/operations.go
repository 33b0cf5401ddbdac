package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/manager"
)

// Operations executes an operator's requests to split, merge and move shards and to change
// settings. Its [Balancer] reports the members' load to the scheduler.
type Operations struct {
	cfg       OperationsConfig
	placement placementNode
	router    shardRouter
	balancer  *Balancer
}

// placementNode is the part of *placement.Node that Operations uses.
type placementNode interface {
	Update(ctx context.Context, cmd *kvdpb.PlacementCommand) (*kvdpb.PlacementResult, error)
	UpdateRepeated(ctx context.Context, cmd *kvdpb.PlacementCommand) (repeated bool, err error)
	Barrier(ctx context.Context) error
	Changed() <-chan struct{}
	View() *clusterstate.View
	Map() *clusterstate.Map
	Serving() bool
	SequencerMember() uint64
	MoveSequencer(ctx context.Context, to uint64) error
	ScheduleNow(ctx context.Context, source placement.LoadSource) []string
	ScheduleLoad(ctx context.Context, source placement.LoadSource)
	SubmitMerge(ctx context.Context, left, right uint64) (attempt uint64, err error)
	WithdrawMerge(ctx context.Context, shard uint64) (left, right uint64, err error)
	ListOperations(ctx context.Context) (*kvdpb.ListOperationsResponse, error)
}

// shardRouter is the part of *router.Router that Operations uses.
type shardRouter interface {
	Shard(ctx context.Context, id uint64) (router.ShardInfo, error)
	Split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error)
}

// OperationsConfig holds the parts of the member that Operations uses. All are required.
type OperationsConfig struct {
	Member, Incarnation uint64

	Placement *placement.Node
	Router    *router.Router
	Manager   *manager.Manager
	// Conn returns a connection to another member.
	Conn func(member uint64) (*grpc.ClientConn, error)
	// Alive reports whether a member is connected.
	Alive func(member uint64) bool
	// Reports requests the members' load.
	Reports *poll.Reports
	// QueryReplica requests the status of a shard's replica from another member.
	QueryReplica func(ctx context.Context, member, shard uint64) (*kvdpb.ReplicaStatus, error)
	// CheckCapacity returns an error if one of the members has no capacity for another shard. The
	// error names that member.
	CheckCapacity func(ctx context.Context, members []uint64) error
	// FreeBytes returns the disk's free space above the reserve. QuotaBytes is the member's quota,
	// if it is positive.
	FreeBytes  func() (bytes int64, known bool)
	QuotaBytes int64
	// DiskDelay returns the total time in which a busy disk has delayed writes.
	DiskDelay func() time.Duration
	// Impaired reports whether this member should own no shards.
	Impaired func() bool
	// Share takes this cluster's requests per second in this process. It returns the other
	// clusters' part of all requests, and whether it is their turn to spread load.
	Share func(rate float64) (others float64, yields bool)
	// MaxShards limits the splits for overload. 0 means no limit.
	MaxShards func() uint64
	// Tenant is set for a tenant, which shares its process with other clusters.
	Tenant bool
	Logger *zap.Logger
}

// NewOperations returns an Operations. The caller must run the balancer, by calling Balancer().Run.
func NewOperations(cfg OperationsConfig) *Operations {
	o := &Operations{cfg: cfg, placement: cfg.Placement, router: cfg.Router}
	o.balancer = &Balancer{o: o}
	return o
}

// Balancer returns this member's balancer.
func (o *Operations) Balancer() *Balancer { return o.balancer }

// pollInterval is how often a call checks a condition that triggers no notification.
const pollInterval = 20 * time.Millisecond

// shard reads a shard's descriptor linearizably. It fails if an operation is in progress.
func (o *Operations) shard(ctx context.Context, id uint64) (*kvdpb.Descriptor, error) {
	if err := o.placement.Barrier(ctx); err != nil {
		return nil, err
	}
	m := o.placement.Map()
	d := m.ByID(id)
	if d == nil || d.Phase != kvdpb.Descriptor_LIVE {
		return nil, status.Errorf(codes.NotFound, "kvd: no shard %d", id)
	}
	if doing := clusterstate.Doing(m, d); doing != "" {
		return nil, status.Errorf(codes.FailedPrecondition, "kvd: shard %d is busy: %s", id, doing.Words(d, o.Name))
	}
	return d, nil
}

// Name returns a member's display name.
func (o *Operations) Name(id uint64) string { return o.placement.View().Name(id) }

// usable returns an error unless the member exists, is connected and is not a learner.
func (o *Operations) usable(id uint64) error {
	m := o.placement.View().Member(id)
	switch {
	case m == nil && o.placement.View().Departs(id):
		return status.Errorf(codes.NotFound, "kvd: no member %x: %s is being removed. Try again when its replicas have moved", id, o.Name(id))
	case m == nil:
		return status.Errorf(codes.NotFound, "kvd: no member %x", id)
	case m.Learner:
		return status.Errorf(codes.FailedPrecondition, "kvd: member %s is a learner: promote it first", o.Name(id))
	case !o.cfg.Alive(id):
		return status.Errorf(codes.FailedPrecondition, "kvd: member %s is not connected", o.Name(id))
	}
	return nil
}

// refusal converts a placement rejection to a client error.
func refusal(err error) error {
	var rejected *placement.RejectedError
	if !errors.As(err, &rejected) {
		return err
	}
	code := codes.FailedPrecondition
	switch rejected.Rejection {
	case kvdpb.PlacementResult_NOT_FOUND:
		code = codes.NotFound
	case kvdpb.PlacementResult_STALE:
		code = codes.Aborted
	}
	return status.Error(code, "kvd: "+rejected.Reason)
}

// update proposes a placement command and waits until this member has applied it.
func (o *Operations) update(ctx context.Context, cmd *kvdpb.PlacementCommand) (*kvdpb.PlacementResult, error) {
	res, err := o.placement.Update(ctx, cmd)
	if err != nil {
		return nil, refusal(err)
	}
	return res, o.placement.Barrier(ctx)
}

func prefer(id, member uint64) *kvdpb.PlacementCommand {
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_PreferOwner{PreferOwner: &kvdpb.PreferOwner{Shard: id, Member: member}}}
}

// Transfer implements ShardOperations.
func (o *Operations) Transfer(ctx context.Context, id, member uint64) error {
	d, err := o.shard(ctx, id)
	if err != nil {
		return err
	}
	if member == 0 {
		_, err := o.update(ctx, prefer(id, 0))
		return err
	}
	if err := o.usable(member); err != nil {
		return err
	}
	if !slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool { return r.Member == member && !r.NonVoting }) {
		return status.Errorf(codes.FailedPrecondition, "kvd: member %s has no voting replica of shard %d: move one there first", o.Name(member), id)
	}
	if o.placement.View().Corrupt(id, member) {
		return status.Errorf(codes.FailedPrecondition,
			"kvd: the replica of shard %d on %s was found to differ from the others: rebuild it first", id, o.Name(member))
	}
	if to := d.PreferredOwner; to != 0 && to != member && !d.PreferredAutomatically && o.cfg.Alive(to) && !o.owns(ctx, id, to) {
		return status.Errorf(codes.FailedPrecondition, "kvd: shard %d is busy: it is being transferred to %s", id, o.Name(to))
	}
	if _, err := o.update(ctx, prefer(id, member)); err != nil {
		return err
	}
	for {
		if o.owns(ctx, id, member) {
			return nil
		}
		if now := o.placement.Map().ByID(id); now.GetPreferredOwner() != member {
			return status.Errorf(codes.Aborted, "kvd: the transfer of shard %d to %s was cancelled", id, o.Name(member))
		}
		select {
		case <-ctx.Done():
			return status.Errorf(codes.DeadlineExceeded,
				"kvd: shard %d is not owned by %s yet; the transfer continues in the background unless you cancel it",
				id, o.Name(member))
		case <-time.After(pollInterval):
		}
	}
}

// owns reports whether a member serves a shard.
func (o *Operations) owns(ctx context.Context, id, member uint64) bool {
	st, err := o.status(ctx, id, member)
	return err == nil && st.OwnerMember == member && shard.Phase(st.Phase).Serves()
}

// status returns the status of a shard's replica on member, which may be the local member.
func (o *Operations) status(ctx context.Context, id, member uint64) (*kvdpb.ReplicaStatus, error) {
	if member != o.cfg.Member {
		return o.cfg.QueryReplica(ctx, member, id)
	}
	r, ok := o.cfg.Manager.Replica(id)
	if !ok {
		return nil, fmt.Errorf("no replica of shard %d", id)
	}
	return r.Status(), nil
}

// Move implements ShardOperations.
func (o *Operations) Move(ctx context.Context, id, from, to uint64, wait bool) (replica uint64, err error) {
	d, err := o.shard(ctx, id)
	if err != nil {
		return 0, err
	}
	if err := o.usable(to); err != nil {
		return 0, err
	}
	leaves := d.ReplicaOn(from)
	if leaves == nil {
		return 0, status.Errorf(codes.FailedPrecondition, "kvd: member %s has no replica of shard %d", o.Name(from), id)
	}
	if leaves.Learner {
		return 0, status.Errorf(codes.FailedPrecondition, "kvd: member %s is a learner: promote it before you move its replicas", o.Name(from))
	}
	if d.ReplicaOn(to) != nil {
		return 0, status.Errorf(codes.FailedPrecondition, "kvd: member %s already has a replica of shard %d", o.Name(to), id)
	}
	if err := o.cfg.CheckCapacity(ctx, []uint64{to}); err != nil {
		return 0, err
	}
	old := leaves.Replica
	res, err := o.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AddReplica{
		AddReplica: &kvdpb.AddReplica{Shard: id, Config: d.Config, Member: to, Replaces: old}}})
	if err != nil {
		return 0, err
	}
	replica = newest(res.GetDescriptor_())
	if !wait {
		return replica, nil
	}
	return replica, o.await(ctx, func(d *kvdpb.Descriptor) (bool, error) {
		switch stays := d.ReplicaByID(old) != nil; {
		case !stays:
			return true, nil
		case !clusterstate.Pursues(d, replica, old):
			return true, status.Errorf(codes.Aborted,
				"kvd: the move of shard %d to %s was aborted: it was canceled, or that member is down or lacks the disk space", id, o.Name(to))
		}
		return false, nil
	}, id)
}

// newest returns the most recently added replica.
func newest(d *kvdpb.Descriptor) uint64 {
	id := uint64(0)
	for _, r := range d.GetReplicas() {
		id = max(id, r.Replica)
	}
	return id
}

// await waits until done returns true for the shard's descriptor.
func (o *Operations) await(ctx context.Context, done func(*kvdpb.Descriptor) (bool, error), id uint64) error {
	for {
		changed := o.placement.Changed()
		d := o.placement.Map().ByID(id)
		if d == nil {
			return status.Errorf(codes.Aborted, "kvd: shard %d no longer exists", id)
		}
		if ok, err := done(d); ok {
			return err
		}
		select {
		case <-ctx.Done():
			return status.Errorf(codes.DeadlineExceeded,
				"kvd: shard %d is still busy; the operation continues in the background: %s",
				id, clusterstate.Doing(o.placement.Map(), d).Words(d, o.Name))
		case <-changed:
		}
	}
}

// Rebuild implements ShardOperations.
func (o *Operations) Rebuild(ctx context.Context, id, member uint64, wait bool) (rebuilt, replica uint64, err error) {
	d, err := o.shard(ctx, id)
	if err != nil {
		return 0, 0, err
	}
	old, err := o.toRebuild(d, member)
	if err != nil {
		return 0, 0, err
	}
	if err := o.usable(old.Member); err != nil {
		return 0, 0, err
	}
	// Check connectivity here: the placement group knows which replicas are intact, but only this
	// member knows which are connected.
	if len(d.Replicas) > 1 && !clusterstate.SoundMajority(d, old.Replica, o.cfg.Alive) {
		return 0, 0, status.Errorf(codes.FailedPrecondition, "kvd: no majority of the other replicas of shard %d is connected", id)
	}
	if _, err := o.update(ctx, rebuild(d, old.Replica, false)); err != nil {
		return 0, 0, err
	}
	if !wait {
		return old.Member, 0, nil
	}
	err = o.await(ctx, func(d *kvdpb.Descriptor) (bool, error) {
		going := false
		replica, going = clusterstate.Rebuilds(d, old.Member, old.Replica)
		if !going && replica == 0 {
			return true, status.Errorf(codes.Aborted, "kvd: the rebuild of shard %d on %s was cancelled or aborted",
				id, o.Name(old.Member))
		}
		return !going, nil
	}, id)
	return old.Member, replica, err
}

// toRebuild returns the replica on member. If member is 0, it returns the replica that has
// diverged.
func (o *Operations) toRebuild(d *kvdpb.Descriptor, member uint64) (*kvdpb.Replica, error) {
	v := o.placement.View()
	var found *kvdpb.Replica
	for _, r := range d.Replicas {
		if r.Member != member && (member != 0 || !v.Corrupt(d.Shard, r.Member)) {
			continue
		}
		if found != nil {
			return nil, status.Errorf(codes.FailedPrecondition,
				"kvd: several replicas of shard %d were found to differ: specify the member whose replica to rebuild", d.Shard)
		}
		found = r
	}
	switch {
	case found == nil && member == 0:
		return nil, status.Errorf(codes.FailedPrecondition,
			"kvd: no replica of shard %d was found to differ: specify the member whose replica to rebuild", d.Shard)
	case found == nil:
		return nil, status.Errorf(codes.FailedPrecondition, "kvd: member %s has no replica of shard %d", o.Name(member), d.Shard)
	}
	return found, nil
}

// rebuild returns the command that starts or cancels the rebuild of a replica.
func rebuild(d *kvdpb.Descriptor, replica uint64, cancel bool) *kvdpb.PlacementCommand {
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RebuildReplica{
		RebuildReplica: &kvdpb.RebuildReplica{Shard: d.Shard, Config: d.Config, Replica: replica, Cancel: cancel}}}
}
