package history

import (
	"context"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// A terminating namespace refuses new pods. Kubernetes' controllers do not retry after that error:
// they keep waiting for the refused pods, even once the namespace is active again. They only start
// afresh if their object is deleted and created again. Such an object is called stalled.

// noticeTime is how long an undo gives Kubernetes to notice a write that the next one depends on.
const noticeTime = time.Second

// canStall reports whether the object's controller gives up on pods that a namespace has refused.
func (o *object) canStall() bool {
	return o != nil && slices.Contains([]string{"apps/ReplicaSet", "apps/DaemonSet", "batch/Job", "/ReplicationController"}, o.group+"/"+o.kind)
}

// refusal describes a namespace that may have refused pods since Request.To.
type refusal struct {
	namespaceKey string
	// until is the revision up to which the namespace was terminating, or 0 if it never was.
	until int64
	// running holds the UIDs of the objects that own a pod that is not being deleted.
	running map[string]bool
}

// stalled reports whether a changed object existed while its namespace was terminating, and has no
// pods left. Replacing it therefore stops no pod.
func (c *comparison) stalled(ctx context.Context, d *Difference) (bool, error) {
	if c.req.Past != nil || !d.then.canStall() || d.now == nil || d.now.encrypted {
		return false, nil
	}
	registry, _ := cutRegistry(string(d.Key))
	if key := registry + "namespaces/" + d.now.namespace; key != c.refusal.namespaceKey {
		c.refusal = refusal{namespaceKey: key, running: map[string]bool{}}
		if err := c.readRefusal(ctx, registry+"pods/"+d.now.namespace+"/"); err != nil {
			return false, err
		}
	}
	return d.Now.CreateRevision <= c.refusal.until && !c.refusal.running[d.now.uid], nil
}

// readRefusal fills in c.refusal. It reads nothing outside the selected keys.
func (c *comparison) readRefusal(ctx context.Context, pods string) error {
	key, podsEnd := []byte(c.refusal.namespaceKey), []byte(clientv3.GetPrefixRangeEnd(pods))
	if span := keyspace.UserSpan(c.req.Range()); !span.Contains(keyspace.User(key)) || !span.Contains(keyspace.User(podsEnd)) {
		return nil
	}
	for found, err := range merged(c.store.Read(ctx, key, nil, c.req.To), c.store.Read(ctx, key, nil, c.req.Until)) {
		if err != nil {
			return err
		}
		then, now := found.values[0], found.values[1]
		namespace := Difference{Then: then, Now: now, then: objectOf(then), now: objectOf(now)}
		switch {
		case sameContent(then, now) && then.ModRevision != now.ModRevision: // an undo has restored it
			c.refusal.until = now.ModRevision
		case !sameContent(then, now) && namespace.terminating(c.req.Namespace):
			c.refusal.until = c.req.Until
		}
	}
	if c.refusal.until == 0 {
		return nil
	}
	for kv, err := range c.store.Read(ctx, []byte(pods), podsEnd, c.req.Until) {
		if err != nil {
			return err
		}
		if pod := objectOf(kv); pod != nil && !pod.deleting {
			for _, owner := range pod.owners {
				c.refusal.running[owner] = true
			}
		}
	}
	return nil
}
