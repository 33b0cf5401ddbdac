package shard

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/latch"
)

// Leases is the shard's interface to the rest of the cluster for client leases.
type Leases interface {
	// Register notes in the lease's record that keys of span may be attached to the lease. The
	// record may be stored in any shard. Register returns rpctypes.ErrGRPCLeaseNotFound if the
	// lease does not exist or is being revoked.
	Register(ctx context.Context, lease int64, span keyspace.Span) error
	// Revoke is called when an owner on this member has marked a lease as being revoked. It must
	// arrange to delete the lease's keys and then its record. It must not block, and may be called
	// twice for a lease.
	Revoke(lease int64)
	// Expired is called for each lease that expired on a local owner.
	Expired()
	// Stuck reports whether the deletion of a revoked lease waits for shards that do not respond.
	// It must not block or call the lessor.
	Stuck(lease int64) bool
	// Memory returns the tenant's memory budget for leases, or nil if there is none.
	Memory() *memlimit.Budget
}

// attachments tracks the client leases that the shard's owner may attach keys to in the current
// epoch. It ensures that the revocation of a lease finds all of the lease's keys.
//
// # The protocol
//
//  1. Before the first put that attaches a key to lease L, the owner registers the shard's span in
//     L's record. That fails once L is marked as being revoked, and waits while such a mark is in
//     flight. Granting L has already logged the span of the shard that stores the record.
//  2. The put takes a shared latch on (shard, L) together with the latches of its keys, and holds
//     it until the put is applied. Under that latch, it attaches the key only if the registration
//     still exists.
//  3. A revocation first marks the record. Then it performs a step called the fence in every
//     registered span: it latches (shard, L) exclusively, which waits for puts in progress, and
//     drops the registration. After that no put of this shard can attach a key to L, because it
//     would have to register again. So the keys that the fence finds are exactly the keys to
//     delete.
//
// A put takes all its latches at once and the fence takes only one, so they cannot deadlock. The
// owner checks its read lease before it responds to a fence, which proves that no other replica
// served the shard then. A later owner starts without registrations.
//
// A registration that was in progress during the fence has no effect, because the fence has removed
// its entry. A registration covers only its original span, even if the shard grows later.
type attachments struct {
	t  *tenure
	mu struct {
		sync.Mutex
		known map[int64]*attachment
	}
}

// attachment records that a client lease is registered for a span, which allows the owner to attach
// keys of that span to the lease. ready is false while the registration is in progress.
type attachment struct {
	span  keyspace.Span
	ready bool
	// waiting holds the callbacks to run when the registration has succeeded or failed.
	waiting []func(error)
}

const (
	// maxAttachments bounds the number of client leases for which an owner caches its permission to
	// attach keys (see [attachments]).
	maxAttachments = 1 << 16
	// maxAttaching limits how often a put restarts because the shard lost its permission to attach
	// keys to the put's lease (see [attachments]). That can happen while the put waits for its
	// latches.
	maxAttaching = 3
	// registerTimeout limits one call of [Leases.Register].
	registerTimeout = 5 * time.Second
)

// leasesOf lists the leases that a transaction may attach keys to, each once.
func leasesOf(txn *pb.TxnRequest) []int64 {
	ids := appendLeases(nil, txn)
	slices.Sort(ids)
	return slices.Compact(ids)
}

func appendLeases(ids []int64, txn *pb.TxnRequest) []int64 {
	for _, ops := range [][]*pb.RequestOp{txn.GetSuccess(), txn.GetFailure()} {
		for _, op := range ops {
			if id := op.GetRequestPut().GetLease(); id != 0 {
				ids = append(ids, id)
			}
			if nested := op.GetRequestTxn(); nested != nil {
				ids = appendLeases(ids, nested)
			}
		}
	}
	return ids
}

// attachable reports whether key may be attached to a lease. The caller holds the lease's latch.
func (a *attachments) attachable(lease int64, key []byte) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	e := a.mu.known[lease]
	return e != nil && e.ready && e.span.Contains(key)
}

// Ensure registers each lease for the given spans, so that their keys can be attached to it, and
// then calls done. It does not block. refused means that one of the leases does not exist. That is
// an error only if the transaction takes a branch that uses this lease.
func (a *attachments) Ensure(leases []int64, spans []keyspace.Span, done func(refused bool, err error)) {
	a.step(leases, latch.Hull(spans), false, done)
}

func (a *attachments) step(leases []int64, span keyspace.Span, refused bool, done func(bool, error)) {
	for i, id := range leases {
		rest := leases[i+1:]
		if a.Ready(id, span, func(err error) {
			switch {
			case errors.Is(err, rpctypes.ErrGRPCLeaseNotFound):
				a.step(rest, span, true, done)
			case err != nil:
				done(refused, err)
			default:
				a.step(rest, span, refused, done)
			}
		}) {
			continue
		}
		return
	}
	done(refused, nil)
}

// Ready reports whether the shard is registered with a lease, and so may attach the keys of span to
// it. If not, Ready starts the registration unless one is in progress. It passes the result of the
// registration to the function in the argument later.
func (a *attachments) Ready(id int64, span keyspace.Span, later func(error)) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	e := a.mu.known[id]
	if e != nil && e.ready {
		if e.span.ContainsSpan(span) {
			return true
		}
		e = nil
	}
	if e == nil {
		e = &attachment{span: a.t.served.Load().Intersect(keyspace.Users()).Clone()}
		a.addLocked(id, e)
		go a.register(id, e)
	}
	e.waiting = append(e.waiting, later)
	return false
}

func (a *attachments) addLocked(id int64, e *attachment) {
	if a.mu.known == nil {
		a.mu.known = make(map[int64]*attachment)
	}
	if len(a.mu.known) >= maxAttachments {
		for other, o := range a.mu.known {
			if o.ready {
				delete(a.mu.known, other)
				break
			}
		}
	}
	a.mu.known[id] = e
}

func (a *attachments) register(id int64, e *attachment) {
	ctx, cancel := context.WithTimeout(a.t.ctx, registerTimeout)
	defer cancel()
	err := a.t.cfg.Leases.Register(ctx, id, e.span)
	if err != nil && a.t.Over() {
		err = a.t.NotOwner()
	}
	a.mu.Lock()
	waiting := e.waiting
	e.waiting = nil
	switch {
	case a.mu.known[id] != e:
		// The registration was dropped meanwhile, for example by a revocation of the lease. The
		// waiting requests detect that when they are evaluated.
	case err != nil:
		delete(a.mu.known, id)
	default:
		e.ready = true
	}
	a.mu.Unlock()
	for _, later := range waiting {
		later(err)
	}
}

// forget drops the shard's permission to attach keys to a lease (its registration). The caller
// holds the lease's exclusive latch.
func (a *attachments) forget(id int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.mu.known, id)
}

// Covers reports whether all keys of span may be attached to a lease.
func (a *attachments) Covers(lease int64, span keyspace.Span) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	e := a.mu.known[lease]
	return e != nil && e.ready && e.span.ContainsSpan(span)
}
