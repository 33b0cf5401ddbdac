package history

import (
	"bytes"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Difference describes how an undo changes one key.
type Difference struct {
	Key []byte
	// Then is the version to restore, and Now is the version at Request.Until. nil means that the
	// key did not exist.
	Then, Now *mvccpb.KeyValue
	// Lease is the lease that the restored key is attached to.
	Lease int64
	// Left is the reason why the key is skipped, or empty if it is written.
	Left string
	// then and now are the values of Then and Now, parsed as Kubernetes objects. Each is nil if the
	// value is not such an object.
	then, now *object
	// step marks an intermediate write, such as the deletion that precedes restoring a recreated
	// Kubernetes object. It does not count toward the reported progress.
	step bool
	// cancels is set if the write cancels the deletion of a Kubernetes object.
	cancels bool
	// stalled and stuck are set by comparison.checkStalled.
	stalled, stuck bool
}

// Reasons for skipping a key. They are printed after "1 key, " or "2 keys, ".
const (
	leftLease      = "attached to an expired or revoked lease (--without-lease restores it)"
	leftLeased     = "attached to a live lease, as a held lock is (--with-leased changes it)"
	leftReleased   = "released locks, which would block other clients (--with-leased restores them)"
	leftEphemeral  = "Kubernetes Events and Leases, which would be out of date"
	leftManagedPod = "Kubernetes Pods that their controllers manage"
	leftSince      = "changed by another client in the meantime"
	leftUnknown    = "last changed by an unknown writer, which may not have been an undo"
)

// change classifies the difference by whether the key is recreated, deleted or reverted.
func (d *Difference) change() kvdpb.UndoDifference_Change {
	switch {
	case d.Now == nil:
		return kvdpb.UndoDifference_BACK
	case d.Then == nil:
		return kvdpb.UndoDifference_DELETED
	}
	return kvdpb.UndoDifference_CHANGED
}

// object returns the Kubernetes object that is written or deleted, or nil for any other value.
func (d *Difference) object() *object {
	if d.then != nil {
		return d.then
	}
	return d.now
}

// replaced reports whether the current object must be deleted before the earlier one is restored.
// That is so if it was recreated with a new UID, so that Kubernetes treats it as a different
// object. It is also so for a terminating pod, which a kubelet would never start again, and
// for a stalled object.
func (d *Difference) replaced() bool {
	if d.then == nil || d.now == nil || d.then.encrypted != d.now.encrypted {
		return false
	}
	return d.then.uid != d.now.uid || d.cancels && d.now.is(kindPod) || d.stalled
}

// terminating reports whether Kubernetes has begun to delete the object since the revision to
// restore. An encrypted object does not show that. The namespace that the user has asked to restore
// then counts as terminating if it has changed at all.
func (d *Difference) terminating(namespace string) bool {
	switch {
	case d.then == nil || d.now == nil || d.then.deleting:
		return false
	case d.now.encrypted:
		return d.now.isNamespace(namespace) && d.Then.CreateRevision == d.Now.CreateRevision
	}
	return d.then.uid == d.now.uid && (d.now.deleting || d.now.finalized && !d.then.finalized)
}

// stillTerminating reports whether d cancels the deletion of a namespace whose current version,
// present, is terminating too. Kubernetes updates a namespace while it deletes it. The undo
// overwrites these updates, because it must not restore objects in a terminating namespace.
func (d *Difference) stillTerminating(present *mvccpb.KeyValue) bool {
	latest := Difference{Then: d.Then, Now: present, then: d.then, now: objectOf(present)}
	return d.cancels && d.then.is(kindNamespace) && !d.now.encrypted && latest.terminating(d.then.name)
}

// unchangedSinceUntil reports whether the key's current version, present, is still the version that
// it had at Request.Until.
func (d *Difference) unchangedSinceUntil(present *mvccpb.KeyValue) bool {
	if d.Now == nil || present == nil {
		return d.Now == nil && present == nil
	}
	return d.Now.ModRevision == present.ModRevision
}

// isRestored reports whether the key already has the state that the undo would write.
func (d *Difference) isRestored(present *mvccpb.KeyValue) bool {
	if d.Then == nil || present == nil {
		return d.Then == nil && present == nil
	}
	return bytes.Equal(d.Then.Value, present.Value) && d.Lease == present.Lease
}

// size estimates how many bytes the key adds to a transaction. It includes the current value, which
// the transaction also reads.
func (d *Difference) size() int {
	return 2*len(d.Key) + len(d.Then.GetValue()) + len(d.Now.GetValue())
}

// Message converts the difference to its protobuf form, with values truncated to valueBytes.
func (d *Difference) Message(valueBytes int) *kvdpb.UndoDifference {
	m := &kvdpb.UndoDifference{
		Key: d.Key, Change: d.change(), Left: d.Left, Lease: d.Lease,
		ThenBytes: int64(len(d.Then.GetValue())), NowBytes: int64(len(d.Now.GetValue())),
		Then: truncated(d.Then.GetValue(), valueBytes), Now: truncated(d.Now.GetValue(), valueBytes),
	}
	if d.step {
		m.Change = kvdpb.UndoDifference_CHANGED
	}
	if o := d.object(); o != nil {
		m.Object = o.kind
	}
	return m
}

// truncated copies the first n bytes of a value, so that the rest can be garbage-collected.
func truncated(value []byte, n int) []byte { return slices.Clone(value[:min(len(value), n)]) }
