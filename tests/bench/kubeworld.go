package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

// kind is a type of Kubernetes object.
type kind struct {
	prefix string
	// least and most are the minimum and maximum value size in bytes.
	least, most int
	// each is the number of objects of this kind per Kubernetes node.
	each int
}

const (
	leaseKind = iota
	stateKind
	podKind
)

var kinds = [...]kind{
	leaseKind: {"/registry/leases/kube-node-lease/", 900, 900, 1},
	stateKind: {"/registry/minions/", 10_000, 15_000, 1},
	podKind:   {"/registry/pods/default/", 2_000, 6_000, 2},
}

// end returns the range end that covers all objects of the kind.
func (k *kind) end() []byte { return []byte(k.prefix[:len(k.prefix)-1] + "0") }

// key returns the key of a node's i-th object. The node number is hashed, so that any number of
// nodes is spread evenly over the key range.
func (k *kind) key(node, i int) []byte {
	return fmt.Appendf(nil, "%snode-%08x-%d", k.prefix, uint32(node)*2_654_435_761, i)
}

// kubeCut returns a shard split key for the Kubernetes benchmark, such that the given fraction of
// the key space sorts before that key. Each kind of object counts as an equal part of the key
// space.
func kubeCut(share float64) string {
	at := share * float64(len(kinds))
	return fmt.Sprintf("%snode-%08x", kinds[int(at)].prefix, uint32((at-float64(int(at)))*(1<<32)))
}

// world tracks the simulated Kubernetes objects that one system stores.
type world struct {
	nodes int
	// If nodesPerShard is positive, each group of that many nodes has its own key prefix.
	nodesPerShard int
	// revisions holds each object's ModRevision as the API servers know it, or 0 if the object does
	// not exist.
	revisions [len(kinds)][]int64
	// values is a pool of values for each kind, all of the kind's maximum size.
	values [len(kinds)][][]byte
	// compacted is the revision up to which the next compaction will compact. It is the revision of
	// the newest write at the time of the previous compaction.
	compacted int64
}

func newWorld() *world {
	w := &world{}
	for k := range kinds {
		w.values[k] = objects(kinds[k].most)
	}
	return w
}

// key returns the key of a node's i-th object of kind k.
func (w *world) key(k, node, i int) []byte {
	if w.nodesPerShard == 0 {
		return kinds[k].key(node, i)
	}
	return append([]byte(shardPrefix(node/w.nodesPerShard)), kinds[k].key(node, i)...)
}

// prefixes returns the prefixes of the groups of nodes.
func (w *world) prefixes() (all []string) {
	if w.nodesPerShard == 0 {
		return []string{""}
	}
	for group := 0; group*w.nodesPerShard < w.nodes; group++ {
		all = append(all, shardPrefix(group))
	}
	return all
}

// value returns a random value for an object of kind k.
func (w *world) value(k int) []byte {
	v := w.values[k][rand.IntN(len(w.values[k]))]
	return v[:kinds[k].least+rand.IntN(1+kinds[k].most-kinds[k].least)]
}

// known returns a pointer to the last known ModRevision of a node's i-th object of kind k.
func (w *world) known(k, node, i int) *int64 { return &w.revisions[k][node*kinds[k].each+i] }

const (
	// nodesInTxn is the number of simulated Kubernetes nodes whose objects one transaction creates
	// or deletes. These nodes have about a hundred objects, which is within the members'
	// transaction limits.
	nodesInTxn = 25
	// resizers is the number of concurrent transactions in resize.
	resizers = 8
)

// resize creates or deletes objects until the store has the given number of nodes.
func (w *world) resize(ctx context.Context, kv etcdserverpb.KVClient, nodes int) error {
	first, last := min(nodes, w.nodes), max(nodes, w.nodes)
	for k := range kinds {
		if missing := last*kinds[k].each - len(w.revisions[k]); missing > 0 {
			w.revisions[k] = append(w.revisions[k], make([]int64, missing)...)
		}
	}
	errs := make(chan error, resizers)
	for p := range resizers {
		go func() {
			for from := first + p*nodesInTxn; from < last; from += resizers * nodesInTxn {
				if err := w.place(ctx, kv, from, min(from+nodesInTxn, last), nodes > w.nodes); err != nil {
					errs <- fmt.Errorf("changing the number of nodes: %w", err)
					return
				}
			}
			errs <- nil
		}()
	}
	var all error
	for range resizers {
		all = errors.Join(all, <-errs)
	}
	w.nodes = nodes
	return all
}

// place creates or deletes all objects of the Kubernetes nodes numbered [from, to), in one
// transaction. Pass true to create the objects, and false to delete them.
func (w *world) place(ctx context.Context, kv etcdserverpb.KVClient, from, to int, there bool) error {
	var txn etcdserverpb.TxnRequest
	var known []*int64
	for k := range kinds {
		for node := from; node < to; node++ {
			for i := range kinds[k].each {
				op := deleteOp(w.key(k, node, i))
				if there {
					op = putOp(w.key(k, node, i), w.value(k))
				}
				txn.Success, known = append(txn.Success, op), append(known, w.known(k, node, i))
			}
		}
	}
	resp, err := kv.Txn(ctx, &txn)
	if err != nil {
		return err
	}
	for _, at := range known {
		*at = 0
		if there {
			*at = resp.Header.Revision
		}
	}
	return nil
}

func putOp(key, value []byte) *etcdserverpb.RequestOp {
	return &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestPut{RequestPut: &etcdserverpb.PutRequest{Key: key, Value: value}}}
}

func deleteOp(key []byte) *etcdserverpb.RequestOp {
	return &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestDeleteRange{RequestDeleteRange: &etcdserverpb.DeleteRangeRequest{Key: key}}}
}

func getOp(key []byte) *etcdserverpb.RequestOp {
	return &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestRange{RequestRange: &etcdserverpb.RangeRequest{Key: key}}}
}

// write changes an object by compare-and-swap, as API servers do. If the object's revision differs
// from *known, it updates *known and retries. It returns the revision of the change, or 0 if
// the object to delete was already gone.
func write(ctx context.Context, kv etcdserverpb.KVClient, key []byte, known *int64, op *etcdserverpb.RequestOp) (int64, error) {
	for {
		resp, err := kv.Txn(ctx, &etcdserverpb.TxnRequest{
			Compare: []*etcdserverpb.Compare{{
				Result: etcdserverpb.Compare_EQUAL, Target: etcdserverpb.Compare_MOD, Key: key,
				TargetUnion: &etcdserverpb.Compare_ModRevision{ModRevision: atomic.LoadInt64(known)},
			}},
			Success: []*etcdserverpb.RequestOp{op},
			Failure: []*etcdserverpb.RequestOp{getOp(key)},
		})
		if err != nil {
			return 0, err
		}
		now := int64(0)
		if resp.Succeeded && op.GetRequestPut() != nil {
			now = resp.Header.Revision
		}
		if !resp.Succeeded {
			if kvs := resp.Responses[0].GetResponseRange().GetKvs(); len(kvs) > 0 {
				now = kvs[0].ModRevision
			}
		}
		atomic.StoreInt64(known, now)
		if resp.Succeeded && op.GetRequestPut() == nil && resp.Responses[0].GetResponseDeleteRange().GetDeleted() == 0 {
			return 0, nil
		}
		if resp.Succeeded {
			return resp.Header.Revision, nil
		}
	}
}
