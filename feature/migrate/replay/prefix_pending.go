package replay

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/feature/migrate/source"
)

// pending collects the operations of the next transaction.
type pending struct {
	ops   []*etcdserverpb.RequestOp
	bytes int
	keys  map[string]bool
	// after is the last source key that has been processed. It is used during the initial copy.
	after []byte
	// revision is the last source revision whose changes are all in ops. It is used after the
	// initial copy, while changes are replicated.
	revision int64
}

// fits reports whether the transaction has room for one more operation.
func (p *pending) fits(op *etcdserverpb.RequestOp, most int) bool {
	return len(p.ops) == 0 || len(p.ops) < most && p.bytes+sizeOf(op) <= txnBytes
}

// takesAll reports whether all operations of a source revision can be added to the pending
// transaction. They must fit within its limits, and must not write a key that the transaction
// already writes.
func (p *pending) takesAll(ops []*etcdserverpb.RequestOp, most int) bool {
	size := p.bytes
	for _, op := range ops {
		size += sizeOf(op)
		if p.keys[string(keyOf(op))] {
			return false
		}
	}
	return len(p.ops)+len(ops) <= most && size <= txnBytes
}

func (p *pending) add(key []byte, op *etcdserverpb.RequestOp) {
	if p.keys == nil {
		p.keys = map[string]bool{}
	}
	p.keys[string(key)] = true
	p.ops = append(p.ops, op)
	p.bytes += sizeOf(op)
}

// take returns the operations collected so far, and empties p for the next transaction.
func (p *pending) take() []*etcdserverpb.RequestOp {
	ops := p.ops
	*p = pending{after: p.after}
	return ops
}

func keyOf(op *etcdserverpb.RequestOp) []byte {
	if put := op.GetRequestPut(); put != nil {
		return put.Key
	}
	return op.GetRequestDeleteRange().GetKey()
}

// reader iterates over the destination's keys at a fixed revision, so the copy's own writes do not
// affect it.
type reader struct {
	from   *source.Source
	after  []byte
	pages  chan []*mvccpb.KeyValue
	ended  chan error
	page   []*mvccpb.KeyValue
	cancel context.CancelFunc
}

func (r *reader) start(ctx context.Context) {
	ctx, r.cancel = context.WithCancel(ctx)
	r.pages, r.ended = make(chan []*mvccpb.KeyValue), make(chan error, 1)
	go func() {
		defer close(r.pages)
		revision, err := r.from.Revision(ctx)
		if err == nil {
			err = r.from.Keys(ctx, revision, r.after, func(page []*mvccpb.KeyValue) error {
				select {
				case r.pages <- page:
					return nil
				case <-ctx.Done():
					return ctx.Err()
				}
			})
		}
		r.ended <- err
	}()
}

func (r *reader) close() {
	r.cancel()
	for range r.pages { // wait for the goroutine to exit
	}
}

// peek returns the next key without consuming it, or nil at the end.
func (r *reader) peek(ctx context.Context) (*mvccpb.KeyValue, error) {
	for len(r.page) == 0 {
		select {
		case page, ok := <-r.pages:
			if !ok {
				err := <-r.ended
				r.ended <- err
				return nil, err
			}
			r.page = page
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		for len(r.page) > 0 && len(r.page[0].Key) >= len(hidden) && string(r.page[0].Key[:len(hidden)]) == hidden {
			r.page = r.page[1:]
		}
	}
	return r.page[0], nil
}

func (r *reader) next() { r.page = r.page[1:] }
