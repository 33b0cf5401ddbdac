package replay

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/migrate/source"
)

// hidden is the prefix of the migration's own keys, which are never copied.
const hidden = "\x00kvd/"

// place is the checkpoint of a copy. It is stored in a key of the destination.
type place struct {
	Source string `json:"source"` // the cluster id
	Prefix []byte `json:"prefix"`
	To     []byte `json:"to"`
	// Revision is the last source revision that has been copied completely. While Copying is set,
	// it is instead the revision at which the initial copy reads the keys, and After is the last
	// key copied so far.
	Revision int64  `json:"revision"`
	Copying  bool   `json:"copying,omitempty"`
	After    []byte `json:"after,omitempty"`
	// Part is the number of events of the next source revision that have already been copied. It is
	// nonzero only while a large revision is written in several transactions.
	Part int `json:"part,omitempty"`
	// Run is the random ID of the process that last wrote the checkpoint. It lets a process detect
	// that another one has taken over the copy.
	Run string `json:"run"`
}

// key returns the checkpoint's key, which depends on the source and both prefixes.
func (p *place) key() []byte {
	name := fmt.Sprintf("%s %q %q", p.Source, p.Prefix, p.To)
	return fmt.Appendf(nil, "%scopy/%016x", hidden, xxhash.Sum64String(name))
}

// ErrTaken means that another process has taken over the same copy.
var ErrTaken = errors.New("another process is running the same copy: stop one of them")

// read loads the checkpoint. ok is false if there is none yet.
func (c *copier) read(ctx context.Context) (ok bool, err error) {
	err = c.retrier.Do(ctx, "reading the copy's progress", func(ctx context.Context) error {
		resp, err := c.kv().Range(ctx, &etcdserverpb.RangeRequest{Key: c.place.key()})
		if err != nil || len(resp.Kvs) == 0 {
			return err
		}
		ok = true
		c.modified = resp.Kvs[0].ModRevision
		return json.Unmarshal(resp.Kvs[0].Value, &c.place)
	})
	return ok, err
}

// commit applies operations and updates the checkpoint in one transaction.
func (c *copier) commit(ctx context.Context, ops []*etcdserverpb.RequestOp, next place) error {
	next.Run = c.run
	if len(next.After) > shortBytes {
		next.After = c.place.After // a resumed copy then compares some keys again
	}
	value, err := json.Marshal(next)
	if err != nil {
		return err
	}
	key := next.key()
	ops = append(ops[:len(ops):len(ops)], putOp(key, value, 0))
	txn := &etcdserverpb.TxnRequest{
		Compare: []*etcdserverpb.Compare{{
			Key: key, Target: etcdserverpb.Compare_MOD, Result: etcdserverpb.Compare_EQUAL,
			TargetUnion: &etcdserverpb.Compare_ModRevision{ModRevision: c.modified},
		}},
		Success: ops,
		Failure: []*etcdserverpb.RequestOp{{Request: &etcdserverpb.RequestOp_RequestRange{RequestRange: &etcdserverpb.RangeRequest{Key: key}}}},
	}
	return c.retrier.Do(ctx, "writing to the destination", func(ctx context.Context) error {
		resp, err := c.kv().Txn(ctx, txn)
		if source.IsError(err, rpctypes.ErrGRPCLeaseNotFound) {
			return c.withoutEnded(ctx, ops)
		}
		if err != nil {
			return err
		}
		if resp.Succeeded {
			c.modified, c.place = resp.Header.Revision, next
			return nil
		}
		// The checkpoint has changed. Either an earlier attempt of this transaction succeeded and
		// its response was lost, or another process has taken over the copy.
		if found := resp.Responses[0].GetResponseRange().Kvs; len(found) == 1 && string(found[0].Value) == string(value) && found[0].ModRevision > c.modified {
			c.modified, c.place = found[0].ModRevision, next
			return nil
		}
		return source.Final(ErrTaken)
	})
}

// errLeaseEnded means that a transaction referred to expired leases, which have now been removed
// from its puts. Returning this error makes the retrier resend the transaction.
var errLeaseEnded = errors.New("a lease has expired in the meantime")

// withoutEnded removes the lease ID from each put whose lease no longer exists in the destination.
// If the lease has also ended at the source, a later source revision deletes the key.
func (c *copier) withoutEnded(ctx context.Context, ops []*etcdserverpb.RequestOp) error {
	for _, op := range ops {
		if inner := op.GetRequestTxn(); inner != nil {
			if err := c.withoutEnded(ctx, inner.Success); !errors.Is(err, errLeaseEnded) {
				return err
			}
		}
		put := op.GetRequestPut()
		if put.GetLease() == 0 {
			continue
		}
		living, err := c.dst.LeasesOf(ctx, put.Lease)
		if err != nil {
			return err
		}
		if len(living) == 0 {
			put.Lease = 0
		}
	}
	return errLeaseEnded
}

// forget deletes the key in the destination that stores the copy's progress (the checkpoint).
func (c *copier) forget(ctx context.Context) error {
	return c.retrier.Do(ctx, "finishing the copy", func(ctx context.Context) error {
		_, err := c.kv().DeleteRange(ctx, &etcdserverpb.DeleteRangeRequest{Key: c.place.key()})
		return err
	})
}

func newRun() string { return rand.Text()[:12] }

// sizeOf estimates an operation's size in a request.
func sizeOf(op *etcdserverpb.RequestOp) int { return proto.Size(op) + 8 }
