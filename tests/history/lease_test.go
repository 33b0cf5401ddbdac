package history

import (
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// leased returns a put that attaches its key to a lease.
func leased(key, value string, lease int64) Request {
	return Request{Put: &pb.PutRequest{Key: []byte(key), Value: []byte(value), Lease: lease}}
}

// end returns the request with which the server deletes a lease's keys.
func end(lease int64) Request { return Request{Revoke: &pb.LeaseRevokeRequest{ID: lease}} }

// leaseCall returns a successful lease call at the current time.
func (d *fakeStore) leaseCall(kind LeaseKind, id, ttl int64) *LeaseCall {
	l := &LeaseCall{Kind: kind, ID: id, Call: d.now, Return: d.now + 10, TTL: ttl, Revision: d.state.Revision}
	d.now += 20
	return l
}

// advance moves the clock forward.
func (d *fakeStore) advance(t time.Duration) { d.now += int64(t) }

// TestCheckAcceptsValidAndRejectsInvalidLeaseHistories checks that valid lease histories pass, and
// that Check reports each kind of planted violation with the right message.
func TestCheckAcceptsValidAndRejectsInvalidLeaseHistories(t *testing.T) {
	for _, c := range []struct {
		name, want string
		act        func(d *fakeStore) []*LeaseCall
	}{
		{"expired", "", func(d *fakeStore) []*LeaseCall {
			calls := []*LeaseCall{d.leaseCall(Grant, 7, 2)}
			d.do(leased("a", "1", 7))
			d.do(leased("b", "2", 7))
			d.do(leased("c", "3", 7))
			d.do(put("c", "4")) // detaches
			d.advance(2 * time.Second)
			d.do(end(7))
			d.do(get("a", "z", 0))
			return calls
		}},
		{"revoked", "", func(d *fakeStore) []*LeaseCall {
			calls := []*LeaseCall{d.leaseCall(Grant, 7, 2)}
			d.do(leased("a", "1", 7))
			d.do(end(7))
			return append(calls, d.leaseCall(Revoke, 7, 0))
		}},
		{"revoked, and the answer was lost", "belongs to no request", func(d *fakeStore) []*LeaseCall {
			calls := []*LeaseCall{d.leaseCall(Grant, 7, 2)}
			d.do(leased("a", "1", 7))
			d.do(end(7))
			d.do(get("a", "", 0))
			revoke := d.leaseCall(Revoke, 7, 0)
			revoke.Outcome = Unknown // sent only after a read saw the deletion
			return append(calls, revoke)
		}},
		{"expired early", "belongs to no request", func(d *fakeStore) []*LeaseCall {
			calls := []*LeaseCall{d.leaseCall(Grant, 7, 2)}
			d.do(leased("a", "1", 7))
			d.advance(time.Second)
			calls = append(calls, d.leaseCall(KeepAlive, 7, 2))
			d.advance(1900 * time.Millisecond)
			d.do(end(7))
			d.do(get("a", "", 0))
			return calls
		}},
		{"a key is left", "belongs to no request", func(d *fakeStore) []*LeaseCall {
			calls := []*LeaseCall{d.leaseCall(Grant, 7, 2)}
			d.do(leased("a", "1", 7))
			d.do(leased("b", "2", 7))
			d.advance(3 * time.Second)
			lost(d.do(del("a", "")))
			d.operations = d.operations[:2]
			return calls
		}},
		{"in two revisions", "belongs to no request", func(d *fakeStore) []*LeaseCall {
			calls := []*LeaseCall{d.leaseCall(Grant, 7, 2)}
			d.do(leased("a", "1", 7))
			d.do(leased("b", "2", 7))
			d.advance(3 * time.Second)
			d.do(del("a", ""))
			d.do(end(7))
			d.operations = d.operations[:2]
			return calls
		}},
		{"revoked, and a key is left", "is attached to it", func(d *fakeStore) []*LeaseCall {
			calls := []*LeaseCall{d.leaseCall(Grant, 7, 2)}
			d.do(leased("a", "1", 7))
			return append(calls, d.leaseCall(Revoke, 7, 0))
		}},
		{"attached to a dead lease", "which was dead at", func(d *fakeStore) []*LeaseCall {
			calls := []*LeaseCall{d.leaseCall(Grant, 7, 2)}
			d.do(leased("a", "1", 7))
			d.advance(3 * time.Second)
			d.do(end(7))
			d.do(leased("b", "2", 7))
			return calls
		}},
		{"a lost delete looks like the expiry", "", func(d *fakeStore) []*LeaseCall {
			calls := []*LeaseCall{d.leaseCall(Grant, 7, 2)}
			d.do(leased("a", "1", 7))
			d.advance(3 * time.Second)
			lost(d.do(del("a", "")))
			d.do(leased("b", "2", 7))
			d.do(put("b", "3"))
			calls = append(calls, d.leaseCall(Grant, 8, 2))
			d.do(leased("c", "4", 8))
			d.advance(2 * time.Second)
			d.do(end(8))
			return calls
		}},
		{"kept alive although revoked", "was kept alive", func(d *fakeStore) []*LeaseCall {
			calls := []*LeaseCall{d.leaseCall(Grant, 7, 2), d.leaseCall(Revoke, 7, 0)}
			return append(calls, d.leaseCall(KeepAlive, 7, 2))
		}},
	} {
		d := newFakeStore(t)
		calls := c.act(d)
		report, err := Check(d.operations, calls, d.log())
		switch {
		case c.want == "" && (err != nil || report.Ended != 1):
			t.Errorf("%s: %d leases ended, %v", c.name, report.Ended, err)
		case c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)):
			t.Errorf("%s: got %v, want %q", c.name, err, c.want)
		}
	}
}
