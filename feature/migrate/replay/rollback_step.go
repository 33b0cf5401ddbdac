package replay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/migrate/source"
)

const (
	// many is the number of events from which a revision counts as large.
	many = 1000
	// shortBytes is the size up to which a key or value hardly adds to the size of a request.
	shortBytes = 1 << 10
)

// step is one revision to be written to the etcd.
type step struct {
	number int64
	events []*mvccpb.Event
	bytes  int
	// skipped is set if kvd never used this revision number. The step then writes only a filler key
	// (the constant Scratch), so that the etcd's revision advances too.
	skipped bool
	// repeats is set if the revision changes a key more than once.
	repeats bool
	// applied, if set, is the compare that reports whether the etcd has this revision. The step is
	// then never bundled with others.
	applied *etcdserverpb.Compare
}

// large reports whether the revision may exceed etcd's request size if it is sent event by event.
func (s *step) large() bool { return len(s.events) >= many || s.bytes > txnBytes }

// finish chooses the compare of a revision that repeats keys or is too large for a bundle. If no
// key is short enough and shows the revision's effect, the step also writes Scratch.
func (s *step) finish() {
	last := lastEvents(s.events)
	s.repeats = len(last) < len(s.events)
	if !s.repeats && s.bytes <= bundleBytes {
		return
	}
	for _, e := range s.events {
		final := last[string(e.Kv.Key)]
		if final == nil {
			continue
		}
		delete(last, string(e.Kv.Key)) // only a key's first event shows whether it existed before
		switch {
		case len(e.Kv.Key) > shortBytes && s.bytes+len(e.Kv.Key) > txnBytes:
		case final.Type == mvccpb.Event_PUT:
			s.applied = reached(e.Kv.Key, s.number)
			return
		case e.Type == mvccpb.Event_DELETE || e.Kv.Version > 1:
			s.applied = absent(e.Kv.Key)
			return
		}
	}
	s.events = append(slices.Clip(s.events), scratch(s.number).events...)
	s.applied = reached([]byte(Scratch), s.number)
}

// ops converts a revision's events to operations that cause the same events in the same order.
//
// A transaction may change a key twice in only two ways, which ops reproduces. A put may follow a
// delete of all keys from some key on. A delete may follow a put if they are in sibling
// transactions.
func (c *replicator) ops(ctx context.Context, s *step) (ops []*etcdserverpb.RequestOp, _ error) {
	if !s.large() && !s.repeats {
		return nestOps(eventOps(s.events, nil), c.MaxTxnOps, c.MaxTxnOps)
	}
	var puts []string
	putAt := map[string]int{}
	for at, e := range s.events {
		if e.Type == mvccpb.Event_PUT {
			puts, putAt[string(e.Kv.Key)] = append(puts, string(e.Kv.Key)), at
		}
	}
	slices.Sort(puts)
	for at, end := 0, 0; at < len(s.events); at = end {
		end = at + max(1, ascendingDeletes(s.events[at:]))
		run := s.events[at:end]
		var more []*etcdserverpb.RequestOp
		var err error
		switch reput := slices.IndexFunc(run, func(e *mvccpb.Event) bool { return putAt[string(e.Kv.Key)] >= end }); {
		case run[0].Type == mvccpb.Event_PUT:
			more, err = c.put(ctx, s, run[0].Kv)
		case reput >= 0:
			more, err = c.deletions(ctx, run[:reput], puts)
			more = append(more, deleteRangeOp(run[reput].Kv.Key, []byte{0}))
		default:
			more, err = c.deletions(ctx, run, puts)
		}
		if err != nil {
			return nil, err
		}
		ops = append(ops, more...)
	}
	if !s.repeats {
		return nestOps(ops, c.MaxTxnOps, c.MaxTxnOps)
	}
	for i, op := range ops {
		ops[i] = txnOp(&etcdserverpb.TxnRequest{Success: []*etcdserverpb.RequestOp{op}})
	}
	return nestOps(ops, c.MaxTxnOps-1, c.MaxTxnOps-1)
}

// ascendingDeletes returns the number of leading events that are deletes in key order.
func ascendingDeletes(events []*mvccpb.Event) int {
	for i, e := range events {
		if e.Type != mvccpb.Event_DELETE || i > 0 && bytes.Compare(events[i-1].Kv.Key, e.Kv.Key) >= 0 {
			return i
		}
	}
	return len(events)
}

// put converts a put event. A large revision omits the values that the etcd already has, because
// the client may have omitted them too.
func (c *replicator) put(ctx context.Context, s *step, kv *mvccpb.KeyValue) ([]*etcdserverpb.RequestOp, error) {
	op := putOp(kv.Key, kv.Value, kv.Lease)
	if s.bytes > txnBytes && kv.Version > 1 {
		old, err := c.there.Get(ctx, s.number-1, kv.Key)
		if err != nil {
			return nil, err
		}
		if put := op.GetRequestPut(); old != nil && bytes.Equal(old.Value, kv.Value) {
			put.Value, put.IgnoreValue = nil, true
		}
	}
	return []*etcdserverpb.RequestOp{op}, nil
}

// deletions combines delete events, which must be sorted by key, into few range deletes. A range
// never covers another key that exists in etcd, or a key listed in the parameter "puts".
func (c *replicator) deletions(ctx context.Context, events []*mvccpb.Event, puts []string) ([]*etcdserverpb.RequestOp, error) {
	if len(events) == 0 || len(events) == 1 && len(events[0].Kv.Key) <= shortBytes {
		return eventOps(events, nil), nil
	}
	first, last := events[0].Kv.Key, events[len(events)-1].Kv.Key
	first, end := first[:min(len(first), shortBytes)], append(bytes.Clone(last), 0)
	if len(last) > shortBytes {
		end = []byte(clientv3.GetPrefixRangeEnd(string(last[:shortBytes])))
	}
	put, _ := slices.BinarySearch(puts, string(first))
	if bytes.Compare(first, end) < 0 && (put == len(puts) || puts[put] >= string(end)) {
		state, err := source.Open(source.Config{Client: c.To, Key: first, RangeEnd: end, OnTrouble: c.OnTrouble}).State(ctx)
		if err != nil {
			return nil, err
		}
		if state.Keys == int64(len(events)) {
			return []*etcdserverpb.RequestOp{deleteRangeOp(first, end)}, nil
		}
	}
	if len(events) == 1 {
		return eventOps(events, nil), nil
	}
	half := len(events) / 2
	left, err := c.deletions(ctx, events[:half], puts)
	if err != nil {
		return nil, err
	}
	right, err := c.deletions(ctx, events[half:], puts)
	return append(left, right...), err
}

// revoke replays a large revision by revoking a lease, if the revision deletes exactly the keys of
// that lease. Those keys may be too many and too scattered for a transaction.
func (c *replicator) revoke(ctx context.Context, s *step) (done bool, _ error) {
	if !s.large() || ascendingDeletes(s.events) < len(s.events) {
		return false, nil
	}
	first, err := c.there.Get(ctx, s.number-1, s.events[0].Kv.Key)
	if err != nil || first.GetLease() == 0 {
		return false, err
	}
	var lease *clientv3.LeaseTimeToLiveResponse
	err = c.retrier.Do(ctx, "listing the keys of a lease", func(ctx context.Context) (err error) {
		lease, err = c.To.TimeToLive(ctx, clientv3.LeaseID(first.Lease), clientv3.WithAttachedKeys())
		return err
	})
	if err != nil {
		return false, err
	}
	slices.SortFunc(lease.Keys, bytes.Compare)
	if !slices.EqualFunc(lease.Keys, s.events, func(key []byte, e *mvccpb.Event) bool { return bytes.Equal(key, e.Kv.Key) }) {
		return false, nil
	}
	err = c.retrier.Do(ctx, "revoking a lease", func(ctx context.Context) error {
		_, err := c.To.Revoke(ctx, lease.ID)
		return err
	})
	if err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return false, fmt.Errorf("revision %d: %w", s.number, err)
	}
	// kvd may still have the lease. If not, the mirror revokes it again.
	return true, c.leases.hold(ctx, []source.Lease{{ID: first.Lease, Granted: time.Duration(lease.GrantedTTL) * time.Second}})
}
