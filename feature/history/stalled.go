package history

import (
	"context"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// A terminating namespace rejects new pods. Some of Kubernetes' controllers do not retry after that
// error, even once the namespace is active again. Their object is then "stalled". Deleting and
// recreating it resets the controller, but also makes Kubernetes delete all that the object owns.

// noticeTime is how long an undo gives Kubernetes to notice a write that the next one depends on.
const noticeTime = 2 * time.Second

// namespaceVersions limits how many versions of a namespace are read, each perhaps from a backup.
const namespaceVersions = 5

// canStall reports whether the object's controller gives up on pods that a namespace has rejected.
func (o *object) canStall() bool {
	kinds := []string{"apps/ReplicaSet", "apps/DaemonSet", "batch/Job", "/ReplicationController"}
	return o != nil && !o.encrypted && !o.deleting && slices.Contains(kinds, o.group+"/"+o.kind)
}

// stalls caches what is read to find stalled objects.
type stalls struct {
	// terminated maps a namespace's key to the result of lastTerminating.
	terminated map[string]int64
	// pods and others hold the UIDs of the owners of pods and of other objects at Request.Until.
	// For an encrypted pod or claim, whose owner is unknown, they hold its namespace.
	pods, others map[string]bool
}

// checkStalled sets d.stalled for an object without pods that existed while its namespace was
// terminating. It sets d.stuck instead if recreating the object would delete its dependents.
func (c *comparison) checkStalled(ctx context.Context, d *Difference) (err error) {
	reversal := c.req.Reverses != 0 || c.req.WrittenByUndo || c.reversed
	deletes := d.then == nil && !c.req.DeletedOnly
	if reversal || deletes || !d.now.canStall() || c.req.Namespace != "" && !d.now.in(c.req.Namespace) {
		return nil
	}
	registry, _ := cutRegistry(string(d.Key))
	span := keyspace.UserSpan(c.req.Range())
	if !span.ContainsSpan(keyspace.UserSpan([]byte(registry), []byte(clientv3.GetPrefixRangeEnd(registry)))) {
		return nil // the caller may not be allowed to read the other objects
	}
	s, o, key := &c.stalls, d.now, registry+"namespaces/"+d.now.namespace
	if s.terminated == nil {
		s.terminated = map[string]int64{}
	}
	if _, known := s.terminated[key]; !known {
		if s.terminated[key], err = c.lastTerminating(ctx, key); err != nil {
			return err
		}
	}
	if d.Now.CreateRevision > s.terminated[key] {
		return nil
	}
	if s.pods == nil {
		if err := c.readOwners(ctx); err != nil {
			return err
		}
	}
	if !s.pods[o.uid] && !s.pods[o.namespace] {
		d.stuck = s.others[o.uid] || s.others[o.namespace]
		d.stalled = !d.stuck
	}
	if d.stalled && c.req.DeletedOnly {
		d.Then, d.then = d.Now, d.now // such an undo reverts no change
	}
	return nil
}

// lastTerminating returns the last revision since Request.To at which a namespace was terminating,
// or 0. It looks only at the newest versions.
func (c *comparison) lastTerminating(ctx context.Context, key string) (int64, error) {
	revision := c.req.Until
	for range namespaceVersions {
		written := int64(0)
		for kv, err := range c.store.Read(ctx, []byte(key), []byte(key+"\x00"), revision) {
			if err != nil && revision == c.req.Until { // earlier revisions may be unavailable
				return 0, err
			}
			if o := objectOf(kv); o != nil && o.deleting {
				return revision, nil
			}
			written = kv.GetModRevision()
		}
		if written <= c.req.To {
			break
		}
		revision = written - 1
	}
	return 0, nil
}

// readOwners fills in stalls.pods and stalls.others.
func (c *comparison) readOwners(ctx context.Context) error {
	c.stalls.pods, c.stalls.others = map[string]bool{}, map[string]bool{}
	key, end := c.req.Range()
	for kv, err := range c.store.Read(ctx, key, end, c.req.Until) {
		if err != nil {
			return err
		}
		o := objectOf(kv)
		if o == nil || o.kind == "ControllerRevision" || o.is(kindPod) && o.deleting {
			continue // these hold no data, or are restored by the next undo
		}
		owners, set := o.owners, c.stalls.others
		if o.is(kindPod) {
			set = c.stalls.pods
		}
		if o.encrypted && (o.is(kindPod) || o.is(kindClaim)) {
			owners = []string{o.namespace}
		}
		for _, owner := range owners {
			set[owner] = true
		}
	}
	return nil
}
