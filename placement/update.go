package placement

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// RejectedError means that the state machine rejected a command. All replicas reach the same
// result.
type RejectedError struct {
	Rejection kvdpb.PlacementResult_Rejection
	Reason    string
}

func (e *RejectedError) Error() string {
	return fmt.Sprintf("placement rejected the change (%s): %s", e.Rejection, e.Reason)
}

// updater sends commands to the owner of the placement group, which may be another member.
type updater struct {
	*local
	// removing is a lock that serializes member removals.
	removing chan struct{}
}

// Update asks the owner of the placement group to apply a change of descriptors, members or
// settings, and returns the result. A rejection returns both the result and a *RejectedError. After
// Update returns, the change is in force for every new request to the sequencer.
//
// It retries until ctx ends, in which case the outcome is unknown. All its commands are idempotent:
// a split, for example, is identified by its parent, generation and key.
func (n *Node) Update(ctx context.Context, cmd *kvdpb.PlacementCommand) (*kvdpb.PlacementResult, error) {
	res, _, err := n.updates.update(ctx, cmd)
	return res, err
}

// UpdateRepeated is like Update, for a caller that needs to know whether a rejected command may
// still have taken effect. If repeated is true, an earlier attempt lost its response, so the
// command may have been applied although the last attempt was rejected.
func (n *Node) UpdateRepeated(ctx context.Context, cmd *kvdpb.PlacementCommand) (repeated bool, err error) {
	_, repeated, err = n.updates.update(ctx, cmd)
	return repeated, err
}

// update is like Update, but also reports whether an earlier attempt may have applied the command.
func (u *updater) update(ctx context.Context, cmd *kvdpb.PlacementCommand) (res *kvdpb.PlacementResult, repeated bool, err error) {
	if err := updatable(cmd); err != nil {
		return nil, false, err
	}
	return u.tryUntil(ctx, func(ctx context.Context) (*kvdpb.PlacementResult, bool, error) { return u.updateOnce(ctx, cmd) })
}

// tryUntil retries the function "once" until it returns a result or ctx ends. A failed attempt is
// ambiguous if its command may still be applied. The result "repeated" is true if any attempt
// before the last was ambiguous.
func (u *updater) tryUntil(ctx context.Context,
	once func(context.Context) (res *kvdpb.PlacementResult, ambiguous bool, err error)) (res *kvdpb.PlacementResult, repeated bool, err error) {
	var ambiguous bool
	err = u.retry(ctx, func(ctx context.Context) (bool, error) {
		if u.View().Level() < version.Oldest { // the sequencer may run a release without the barrier
			return false, ownership.ErrNoSequencer
		}
		repeated = ambiguous
		var again bool
		var err error
		res, again, err = once(ctx)
		ambiguous = ambiguous || again
		if err != nil {
			return false, err
		}
		return true, nil
	})
	if err != nil {
		return nil, repeated, fmt.Errorf("placement: update: %w", err)
	}
	if r := res.GetRejection(); r != kvdpb.PlacementResult_NONE {
		return res, repeated, &RejectedError{r, res.GetReason()}
	}
	return res, repeated, nil
}

// updatable returns an error for the commands that a member may not request from the owner, such as
// ownership claims and extensions of the revision window.
func updatable(cmd *kvdpb.PlacementCommand) error {
	switch cmd.GetCommand().(type) {
	case *kvdpb.PlacementCommand_Compact, *kvdpb.PlacementCommand_UpdateMember, *kvdpb.PlacementCommand_BeginSplit,
		*kvdpb.PlacementCommand_ConfirmSeed, *kvdpb.PlacementCommand_AbortSplit, *kvdpb.PlacementCommand_Auth,
		*kvdpb.PlacementCommand_RaiseAlarm, *kvdpb.PlacementCommand_ClearAlarm, *kvdpb.PlacementCommand_Downgrade, *kvdpb.PlacementCommand_Standby,
		*kvdpb.PlacementCommand_KeepHistory, *kvdpb.PlacementCommand_NoteBackup, *kvdpb.PlacementCommand_ChangeLimit,
		*kvdpb.PlacementCommand_ChangeTenants:
		return nil
	}
	if clusterstate.ElasticCommand(cmd) {
		return nil
	}
	return &RejectedError{kvdpb.PlacementResult_INVALID, "not a command that a member may ask for"}
}

// updateOnce makes one attempt to apply a command through the local or remote owner. After an
// error, ambiguous reports whether the command may still be applied.
func (u *updater) updateOnce(ctx context.Context, cmd *kvdpb.PlacementCommand) (res *kvdpb.PlacementResult, ambiguous bool, err error) {
	member, _ := u.sequencer()
	switch member {
	case 0:
		return nil, false, ownership.ErrNoSequencer
	case u.cfg.Member:
		return u.updateHere(ctx, cmd)
	}
	return u.updateAt(ctx, member, cmd)
}

// updateAt sends a command to the owner on another member.
func (u *updater) updateAt(ctx context.Context, member uint64, cmd *kvdpb.PlacementCommand) (res *kvdpb.PlacementResult, ambiguous bool, err error) {
	conn, err := u.cfg.Conn(member)
	if err != nil {
		return nil, false, fmt.Errorf("connect to the owner on member %016x: %w", member, err)
	}
	ctx, cancel := context.WithTimeout(ctx, 3*u.cfg.Election)
	defer cancel()
	res, err = kvdpb.NewPlacementClient(conn).Update(ctx, cmd)
	if err != nil {
		return nil, true, fmt.Errorf("ask the owner on member %016x: %w", member, err)
	}
	if res.GetRejection() == kvdpb.PlacementResult_DEPOSED {
		return nil, false, fmt.Errorf("member %016x is not the owner: %s", member, res.GetReason())
	}
	return res, false, nil
}

var errDeposed = errors.New("the local replica does not own the placement group or does not serve")

// servingEpoch returns the epoch in which this member accepts commands. ok is false unless the
// member is the sequencer, and has passed the startup barrier.
func (u *updater) servingEpoch() (epoch uint64, ok bool) {
	v := u.View()
	return v.Ownership.Epoch, u.owns(v.Ownership) && v.Ownership.Serving && v.Level() >= version.Oldest
}

// updateHere proposes a command on this member, which must be the serving owner of the placement
// group. If the command removes a member, updateHere first checks that the removal is safe.
func (u *updater) updateHere(ctx context.Context, cmd *kvdpb.PlacementCommand) (res *kvdpb.PlacementResult, ambiguous bool, err error) {
	epoch, ok := u.servingEpoch()
	if !ok {
		return nil, false, errDeposed
	}
	return u.checkAndPropose(ctx, cmd, func() (*kvdpb.PlacementResult, bool, error) { return u.proposeAs(ctx, epoch, cmd) })
}

// proposeUpdate is like updateHere, but does not run the safety check for member removals.
func (u *updater) proposeUpdate(ctx context.Context, cmd *kvdpb.PlacementCommand) (res *kvdpb.PlacementResult, ambiguous bool, err error) {
	epoch, ok := u.servingEpoch()
	if !ok {
		return nil, false, errDeposed
	}
	return u.proposeAs(ctx, epoch, cmd)
}

// proposeAs validates a command, tags it with the epoch in which this process owns the placement
// group, and proposes it.
func (u *updater) proposeAs(ctx context.Context, epoch uint64, cmd *kvdpb.PlacementCommand) (res *kvdpb.PlacementResult, ambiguous bool, err error) {
	if err := clusterstate.CheckProposal(u.View(), cmd); err != nil {
		return clusterstate.Reject(kvdpb.PlacementResult_INVALID, "%v", err), false, nil
	}
	cmd = proto.CloneOf(cmd)
	cmd.Epoch = epoch
	ctx, cancel := context.WithTimeout(ctx, 2*u.cfg.Election)
	defer cancel()
	out := u.proposeIn(ctx, cmd)
	switch {
	case out.Fate == Unknown:
		return nil, true, fmt.Errorf("the outcome of the command is unknown: %w", out.Err)
	case out.Fate == NotAppended:
		return nil, false, out.Err
	case out.Result.GetRejection() == kvdpb.PlacementResult_DEPOSED:
		return nil, false, errDeposed
	}
	return out.Result, false, nil
}

// Compact makes revision the oldest readable one. It returns the current revision, or etcd's errors
// for a compacted or future revision. After it returns, no new request reads below revision.
func (n *Node) Compact(ctx context.Context, revision int64) (current int64, err error) {
	g, err := n.Current(ctx)
	if err != nil {
		return 0, err
	}
	switch {
	case revision > g.First:
		return 0, rpctypes.ErrGRPCFutureRev
	case revision <= g.Reading.CompactRevision:
		return 0, rpctypes.ErrGRPCCompacted
	}
	res, repeated, err := n.updates.update(ctx, clusterstate.Command(&kvdpb.CompactHistory{Revision: revision}))
	if res.GetRejection() == kvdpb.PlacementResult_COMPACTED {
		if repeated && res.GetCompactRevision() == revision {
			// An earlier attempt lost its response, and the cluster is now compacted at exactly
			// this revision. That attempt most likely performed the compaction, so report success.
			return g.First, nil
		}
		return 0, rpctypes.ErrGRPCCompacted
	}
	return g.First, err
}

// Publish records this member's name, client URLs and zone in the cluster state.
func (n *Node) Publish(ctx context.Context, name string, clientURLs []string, zone string) error {
	m := &kvdpb.Member{Id: n.cfg.Member, Name: name, ClientUrls: clientURLs, Zone: zone}
	_, err := n.Update(ctx, clusterstate.Command(&kvdpb.UpdateMember{Member: m}))
	return err
}

// BeginSplit starts splitting the shard parent at key. It returns the descriptor of the new child
// shard, whose range begins at key.
func (n *Node) BeginSplit(ctx context.Context, parent, generation uint64, key []byte) (*kvdpb.Descriptor, error) {
	res, err := n.Update(ctx, clusterstate.Command(&kvdpb.BeginSplit{Parent: parent, Generation: generation, Key: key}))
	return res.GetDescriptor_(), err
}

// ConfirmSeed records that this member holds a durable seed (initial copy) of a split's child
// shard.
func (n *Node) ConfirmSeed(ctx context.Context, child uint64) (*kvdpb.Descriptor, error) {
	res, err := n.Update(ctx, clusterstate.Command(&kvdpb.ConfirmSeed{Child: child, Member: n.cfg.Member}))
	return res.GetDescriptor_(), err
}

// AbortSplit cancels a split for which the child shard's initial copy of the data (its seed) cannot
// be created.
func (n *Node) AbortSplit(ctx context.Context, child uint64) error {
	_, err := n.Update(ctx, clusterstate.Command(&kvdpb.AbortSplit{Child: child}))
	return err
}
