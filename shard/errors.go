package shard

import (
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/txn"
)

// A Request fails with one of these errors, an etcd error (package rpctypes) or a context error.
// All except AmbiguousError mean that nothing was written, so the request may be retried.

// NotOwnerError means that this replica does not own the shard now.
type NotOwnerError struct {
	Shard uint64
	// Owner is the ID of the member that was last known to own the shard, or zero. It may be this
	// member, if this member has claimed the shard but does not serve yet.
	Owner uint64
	Epoch uint64
}

func (e *NotOwnerError) Error() string {
	if e.Owner == 0 {
		return fmt.Sprintf("shard %d has no owner here (epoch %d)", e.Shard, e.Epoch)
	}
	return fmt.Sprintf("shard %d is owned by member %016x (epoch %d)", e.Shard, e.Owner, e.Epoch)
}

// WrongRangeError means that some of the request's keys are not in the shard. The router updates
// its cached shard descriptors from the field Descriptors, where those have a higher generation.
type WrongRangeError struct {
	Shard       uint64
	Descriptors []*kvdpb.Descriptor
}

func (e *WrongRangeError) Error() string {
	return fmt.Sprintf("shard %d does not hold all keys of the request", e.Shard)
}

// AmbiguousError means that the outcome of a write is unknown: it may have been applied, or may
// still be. The server never retries it.
type AmbiguousError struct {
	Shard uint64
	Cause error
}

func (e *AmbiguousError) Error() string {
	return fmt.Sprintf("the outcome of the write in shard %d is unknown: %v", e.Shard, e.Cause)
}

func (e *AmbiguousError) Unwrap() error { return e.Cause }

// CorruptError means that the request needs data that is corrupt on this member, and that no other
// replica can serve it.
type CorruptError struct {
	Shard uint64
	// Dir is the store's directory.
	Dir   string
	Cause error
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("the data of shard %d in %s is damaged, and too few other replicas are available to replace it: "+
		"restart their members, or restore a snapshot if there are none (%v)", e.Shard, e.Dir, e.Cause)
}

func (e *CorruptError) Unwrap() error { return e.Cause }

// ErrSpanMoving means that the keys are being moved to another shard: their split has begun, and
// the child does not serve yet. The router waits for a newer range map.
var ErrSpanMoving = errors.New("the keys are moving to another shard")

// ErrLatchLost means that a step of a cross-shard transaction arrived after the transaction had
// lost its latches. The latches expired, or the ownership period that granted them ended. Nothing
// was written.
var ErrLatchLost = txn.ErrLatchLost

// errNotAllotted means that [Replica.Resolve] was called with a revision that the sequencer has not
// assigned yet.
var errNotAllotted = errors.New("the revision has not been allotted yet")

// ErrClosed means that the replica was closed.
var ErrClosed = errors.New("shard replica is closed")

// ErrSplitAborted wraps the reason why a split was aborted before it was proposed. The shard is
// unchanged.
var ErrSplitAborted = errors.New("the split was aborted before it was proposed")
