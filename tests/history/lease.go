package history

import (
	"context"
	"fmt"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// LeaseKind is the type of a lease request.
type LeaseKind string

const (
	Grant     LeaseKind = "grant"
	KeepAlive LeaseKind = "keep-alive"
	Revoke    LeaseKind = "revoke"
)

// LeaseCall is one lease request and its outcome. Each lease ID must be granted only once in a
// history.
type LeaseCall struct {
	Client int
	Member string
	Kind   LeaseKind
	ID     int64
	// Call and Return are the times at which the request was sent and returned, in nanoseconds on
	// the Recorder's clock.
	Call, Return int64
	Outcome      Outcome
	// TTL is the TTL in the response to a grant or keep-alive, in seconds. Revision is the revision
	// in the response header.
	TTL, Revision int64
	Error         string `json:",omitempty"`
}

func (l *LeaseCall) String() string {
	where := fmt.Sprintf("client %d on %s, %.3f ms", l.Client, l.Member, float64(l.Call)/1e6)
	if l.Outcome == Succeeded {
		return fmt.Sprintf("[%s to %.3f ms] %s of lease %d -> %d s, revision %d", where, float64(l.Return)/1e6, l.Kind, l.ID, l.TTL, l.Revision)
	}
	return fmt.Sprintf("[%s] %s of lease %d -> %s", where, l.Kind, l.ID, l.Error)
}

// Leases returns the lease calls recorded so far.
func (r *Recorder) Leases() []*LeaseCall {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]*LeaseCall(nil), r.mu.leases...)
}

// Grant grants a lease and records the call.
func (r *Recorder) Grant(ctx context.Context, cli pb.LeaseClient, client int, member string, id, ttl int64) error {
	return r.lease(&LeaseCall{Client: client, Member: member, Kind: Grant, ID: id}, func(l *LeaseCall) error {
		resp, err := cli.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: ttl})
		l.TTL, l.Revision = resp.GetTTL(), resp.GetHeader().GetRevision()
		return err
	})
}

// KeepAlive renews a lease once and records the call.
func (r *Recorder) KeepAlive(ctx context.Context, cli clientv3.Lease, client int, member string, id int64) error {
	return r.lease(&LeaseCall{Client: client, Member: member, Kind: KeepAlive, ID: id}, func(l *LeaseCall) error {
		resp, err := cli.KeepAliveOnce(ctx, clientv3.LeaseID(id))
		if err == nil {
			l.TTL, l.Revision = resp.TTL, resp.Revision
		}
		return err
	})
}

// Revoke revokes a lease and records the call.
func (r *Recorder) Revoke(ctx context.Context, cli pb.LeaseClient, client int, member string, id int64) error {
	return r.lease(&LeaseCall{Client: client, Member: member, Kind: Revoke, ID: id}, func(l *LeaseCall) error {
		resp, err := cli.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id})
		l.Revision = resp.GetHeader().GetRevision()
		return err
	})
}

func (r *Recorder) lease(l *LeaseCall, do func(*LeaseCall) error) error {
	l.Call = r.Now()
	err := do(l)
	l.Return = r.Now()
	if err != nil {
		l.Outcome, l.Error = Unknown, err.Error()
		if refused(err) {
			l.Outcome = Refused
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.leases = append(r.mu.leases, l)
	return err
}

// leaseLifetime holds what the recorded calls prove about one lease.
type leaseLifetime struct {
	// aliveUntil is the earliest time at which the lease may expire. Each successful grant or
	// keep-alive guarantees the lease until its send time plus the TTL, and aliveUntil is the
	// latest of these times. The field by is the call that gave this guarantee.
	aliveUntil int64
	by         *LeaseCall
	// revoked is the time at which the first revocation that may have taken effect was sent. ended
	// is the first revocation that returned successfully, or nil if there is none.
	revoked int64
	ended   *LeaseCall
	calls   []*LeaseCall
}

// leaseEnds returns one synthetic operation per lease, which stands for the lease's expiry or
// revocation and deletes its keys. The operation has an unknown outcome. Its call time is the
// earliest time at which the lease could have expired or been revoked.
func (c *checker) leaseEnds() (ends []*Operation) {
	c.lifetimes = map[int64]*leaseLifetime{}
	for _, l := range c.leases {
		of := c.lifetimes[l.ID]
		if of == nil {
			of = &leaseLifetime{revoked: math.MaxInt64}
			c.lifetimes[l.ID] = of
		}
		of.calls = append(of.calls, l)
		until := l.Call + l.TTL*int64(time.Second)
		switch {
		case l.Kind != Revoke && l.Outcome == Succeeded && l.TTL > 0 && until > of.aliveUntil:
			of.aliveUntil, of.by = until, l
		case l.Kind == Revoke && l.Outcome != Refused:
			of.revoked = min(of.revoked, l.Call)
			if l.Outcome == Succeeded && (of.ended == nil || l.Return < of.ended.Return) {
				of.ended = l
			}
		}
	}
	for id, of := range c.lifetimes {
		ends = append(ends, &Operation{Client: -1, Member: "any", Request: Request{Revoke: &pb.LeaseRevokeRequest{ID: id}},
			Call: min(of.aliveUntil, of.revoked), Outcome: Unknown, Error: "the end of the lease"})
	}
	return ends
}

// checkLeases checks that a lease stays gone once it has expired or been revoked:
//   - The lease has no keys after its revocation.
//   - No later put attaches a key to the lease.
//   - No keep-alive succeeds after the revocation.
//
// It does not check for leases that expire too early. leaseEnds covers that, because it gives each
// expiry an earliest possible time.
func (c *checker) checkLeases() {
	dead := map[int64]int64{} // the revision at which each lease ended
	for rev, op := range c.owner {
		if r := op.Request.Revoke; r != nil {
			dead[r.ID] = rev
		}
	}
	for id, of := range c.lifetimes {
		if of.ended == nil {
			continue
		}
		if left := c.log.At(of.ended.Revision).attached(id); len(left) > 0 {
			c.violate("a lease was revoked, and %q is attached to it: %s", left[0].Key, of.ended)
		}
		if at, ok := dead[id]; !ok || of.ended.Revision < at {
			dead[id] = of.ended.Revision
		}
		for _, l := range of.calls {
			if l.Kind == KeepAlive && l.Outcome == Succeeded && l.TTL > 0 && l.Call > of.ended.Return {
				c.violate("a revoked lease was kept alive:\n  %s\n  %s", of.ended, l)
			}
		}
	}
	for _, rev := range c.log.Revisions {
		for _, e := range c.log.Events(rev) {
			if at, ok := dead[e.Kv.Lease]; ok && e.Type == mvccpb.Event_PUT && rev > at {
				c.violate("revision %d attaches %q to lease %d, which was dead at revision %d", rev, e.Kv.Key, e.Kv.Lease, at)
			}
		}
	}
}
