package scheduler

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Kind is the type of an operation.
type Kind uint8

const (
	// Copy adds a replica, which may replace another one.
	Copy Kind = iota + 1
	// Remove removes a replica, or cancels its copy.
	Remove
	Split
	// Merge moves the right shard's replicas to the left shard's members, and merges the shards.
	Merge
	// Transfer sets or clears a shard's preferred owner.
	Transfer
	// Limit records that replicas do not fit, or that they fit again.
	Limit
	// Tenant adds, removes or moves members of a tenant.
	Tenant
)

// Operation is one entry in the table of operations. Callers must not modify it.
type Operation struct {
	Kind Kind
	// Shards are the shards that the operation holds. A merge lists the left shard first.
	Shards []uint64
	// TenantMembers are the IDs of the tenant members that the operation adds or removes.
	TenantMembers []uint64
	// What and Reason describe the operation to operators.
	What, Reason string
	// Requested is true if an operator, and not a rule, wants the operation. ForLoad is true if it
	// is based on a load report.
	Requested, ForLoad bool
	Began              time.Duration
	// Bytes is the size of the data that the operation copies, or 0 if it is unknown.
	Bytes int64
	// SplitKeys are the encoded keys of a Split, in ascending order.
	SplitKeys [][]byte
	// Attempt identifies a merge in the shards' descriptors. It is 0 while replicas are moving.
	Attempt uint64
	// Ended is true once the operation has left the table. Err is then nil if it has succeeded.
	Ended bool
	Err   error

	// waiting says why a merge cannot take its next step.
	waiting string
	// receiver gets the replica of a Copy, or of a merge's latest move. leaving is the ID of the
	// replica that a Copy replaces or a Remove removes.
	receiver, leaving uint64
	// joins and leaves are the TenantMembers that have yet to join or leave the tenant.
	tenant        uint32
	joins, leaves []uint64
	// forRemoval is true if a Copy replaces a replica on a member that is being removed.
	forRemoval bool
}

// Step is what the caller of Decide must do for an operation: propose Command, or if that is nil,
// split the operation's shard.
type Step struct {
	Operation *Operation
	Command   *kvdpb.PlacementCommand
}

var errCanceled = errors.New("the copy was canceled before it was complete")

// Report records the outcome of a step. result is nil for a split, and if the outcome is unknown.
// Report the commands of a decision before the next call of Decide; a split may take longer.
func (s *Scheduler) Report(step Step, result *kvdpb.PlacementResult, err error) {
	switch op := step.Operation; {
	case op.Kind == Merge:
		s.reportMergeStep(step, result, err)
	case err != nil || op.Kind != Copy && op.Kind != Remove:
		s.end(op, err)
	}
}

// end removes an operation from the table.
func (s *Scheduler) end(op *Operation, err error) {
	if op.Ended {
		return
	}
	op.Ended, op.Err = true, err
	s.table = slices.DeleteFunc(s.table, func(other *Operation) bool { return other == op })
	s.ended = append(s.ended, op)
}

// TakeEnded returns the operations that have ended since its last call.
func (s *Scheduler) TakeEnded() (ended []*Operation) {
	ended, s.ended = s.ended, nil
	return ended
}

// Running returns the operations in the table, oldest first.
func (s *Scheduler) Running() []*Operation { return slices.Clone(s.table) }

// retire ends the operations whose outcome the cluster state shows.
func (s *Scheduler) retire(snap *Snapshot) {
	for _, op := range s.Running() {
		if over, err := op.outcome(snap); over {
			s.end(op, err)
		}
	}
}

func (op *Operation) outcome(snap *Snapshot) (over bool, err error) {
	switch op.Kind {
	case Merge:
		return op.mergeOutcome(snap)
	case Tenant:
		return op.tenantOutcome(snap)
	case Copy:
		d := snap.View.Map.ByID(op.Shards[0])
		r := d.ReplicaOn(op.receiver)
		if r == nil || r.Leaving {
			return true, errCanceled
		}
		return !r.Joining && !d.ReplicaByID(op.leaving).GetLeaving(), nil
	case Remove:
		return snap.View.Map.ByID(op.Shards[0]).ReplicaByID(op.leaving) == nil, nil
	}
	return false, nil
}

// replicaOperation returns the operation that a command of a ShardPlan begins.
func replicaOperation(snap *Snapshot, cmd *kvdpb.PlacementCommand, reason string) *Operation {
	if add := cmd.GetAddReplica(); add != nil {
		d, to := snap.View.Map.ByID(add.Shard), snap.View.Name(add.Member)
		what := fmt.Sprintf("add a replica of shard %d on %s", add.Shard, to)
		if old := d.ReplicaByID(add.Replaces); old != nil {
			what = fmt.Sprintf("move a replica of shard %d from %s to %s", add.Shard, snap.View.Name(old.Member), to)
		} else if d.ReplicaOn(add.Member) != nil {
			what = fmt.Sprintf("let the replica of shard %d on %s vote", add.Shard, to)
		}
		return &Operation{Kind: Copy, Shards: []uint64{add.Shard}, What: what, Reason: reason, receiver: add.Member, leaving: add.Replaces,
			forRemoval: add.Replaces != 0 && snap.View.Departs(d.ReplicaByID(add.Replaces).GetMember())}
	}
	if remove := cmd.GetRemoveReplica(); remove != nil {
		member := snap.View.Map.ByID(remove.Shard).ReplicaByID(remove.Replica).GetMember()
		return &Operation{Kind: Remove, Shards: []uint64{remove.Shard}, Reason: reason, leaving: remove.Replica,
			What: fmt.Sprintf("remove the replica of shard %d on %s", remove.Shard, snap.View.Name(member))}
	}
	if c := cmd.GetAwaitSpace(); c.GetAwaits() {
		return &Operation{Kind: Limit, What: "keep the replicas of " + snap.View.Name(c.Id) + " until they have moved",
			Reason: "they do not fit on the other members"}
	} else if c != nil {
		return &Operation{Kind: Limit, What: "continue the removal of " + snap.View.Name(c.Id), Reason: "its data fits now, or waiting no longer helps"}
	}
	if cmd.GetLimitReplicas().GetLimited() {
		return &Operation{Kind: Limit, What: "keep three replicas per shard", Reason: "more replicas do not fit on the members' disks"}
	}
	return &Operation{Kind: Limit, What: "lift the limit of three replicas per shard", Reason: "disk space no longer requires it"}
}
