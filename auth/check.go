package auth

import (
	"cmp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/authstate"
)

// Each permission check in this file returns nil if the request is allowed, and otherwise etcd's
// error. While authentication is disabled, the checks reject only the requests that a standby
// cluster does not serve.

// off reports whether authentication is disabled.
func (c *Caller) off() bool { return !c.rules.state.Enabled() }

// Root checks that the caller has the root role.
func (c *Caller) Root() error {
	if c.off() {
		return nil
	}
	if c.name == "" {
		return rpctypes.ErrGRPCUserEmpty
	}
	switch p := c.rules.permissionsOf(c.name); {
	case p == nil:
		return rpctypes.ErrGRPCUserNotFound
	case !p.root:
		return rpctypes.ErrGRPCPermissionDenied
	}
	return nil
}

// User checks that the caller is authenticated.
func (c *Caller) User() error {
	if !c.off() && c.revision == 0 {
		return rpctypes.ErrGRPCUserEmpty
	}
	return nil
}

// Anybody permits every caller. It is the check for requests that need no authentication.
func (c *Caller) Anybody() error { return nil }

// Self checks that the caller is the given user or has the root role.
func (c *Caller) Self(user string) error {
	if err := c.Root(); err != nil && (c.name == "" || c.name != user) {
		return err
	}
	return nil
}

// Has checks that the caller has the given role or the root role.
func (c *Caller) Has(role string) error {
	if err := c.Root(); err != nil && !authstate.HasRole(c.rules.state.User(c.name), role) {
		return err
	}
	return nil
}

// Read checks that the caller may read a key or a range.
func (c *Caller) Read(key, rangeEnd []byte) error { return c.permit(key, rangeEnd, false) }

// Write checks that the caller may write a key or delete a range.
func (c *Caller) Write(key, rangeEnd []byte) error { return c.permit(key, rangeEnd, true) }

func (c *Caller) permit(key, rangeEnd []byte, write bool) error {
	if c.off() {
		return nil
	}
	if err := c.known(); err != nil {
		return err
	}
	p := c.rules.permissionsOf(c.name)
	if p == nil {
		return rpctypes.ErrGRPCPermissionDenied
	}
	granted := p.read
	if write {
		granted = p.write
	}
	if p.root || granted.cover(key, rangeEnd) {
		return nil
	}
	return rpctypes.ErrGRPCPermissionDenied
}

// known returns an error if the caller has no user, or if its token was issued before the last
// change to users or roles.
func (c *Caller) known() error {
	switch {
	case c.revision == 0:
		return rpctypes.ErrGRPCUserEmpty
	case c.revision < c.rules.state.Revision():
		return rpctypes.ErrGRPCAuthOldRevision
	}
	return nil
}

// WriteAll checks that the caller may write all of the keys. For example, revoking a lease requires
// this for the attached keys.
func (c *Caller) WriteAll(keys [][]byte) error { return c.all(keys, true) }

// ReadAll checks that the caller may read all of the keys. Operations that reveal the keys require
// this.
func (c *Caller) ReadAll(keys [][]byte) error { return c.all(keys, false) }

func (c *Caller) all(keys [][]byte, write bool) error {
	if c.Root() == nil {
		return nil
	}
	for _, key := range keys {
		if err := c.permit(key, nil, write); err != nil {
			return err
		}
	}
	return nil
}

// Watch checks that the caller may watch a key or a range. That requires read permission, and a
// cluster that is not a standby.
func (c *Caller) Watch(key, rangeEnd []byte) error {
	if err := c.Change(); err != nil {
		return err
	}
	return c.WatchPast(key, rangeEnd)
}

// WatchPast is like Watch, for a watch that ends at a standby's current revision.
func (c *Caller) WatchPast(key, rangeEnd []byte) error {
	if len(key) == 0 {
		key = []byte{0}
	}
	return c.permit(key, rangeEnd, false)
}

// KV checks that the caller may execute m, which is a Range, Put, DeleteRange or Txn request. The
// function keys lists the keys of a lease. A put may attach a key to a lease only if the caller may
// write all of the lease's keys, because those keys are deleted together.
func (c *Caller) KV(m proto.Message, keys func(lease int64) ([][]byte, error)) error {
	if err := c.checkStandby(m); err != nil || c.off() {
		return err
	}
	switch m := m.(type) {
	case *pb.RangeRequest:
		return cmp.Or(c.Read(m.Key, m.RangeEnd), c.checkCurrentRevision())
	case *pb.PutRequest:
		return c.put(m, keys)
	case *pb.DeleteRangeRequest:
		return c.delete(m)
	case *pb.TxnRequest:
		if err := c.txn(m, oncePerLease(keys)); err != nil || !reads(m) {
			return err
		}
		return c.checkCurrentRevision()
	}
	return rpctypes.ErrGRPCPermissionDenied
}

// oncePerLease wraps keys to return nothing for a lease that it has listed before, because those
// keys have passed the check. Each listing queries all shards of the lease.
func oncePerLease(keys func(int64) ([][]byte, error)) func(int64) ([][]byte, error) {
	if keys == nil {
		return nil
	}
	listed := map[int64]bool{}
	return func(lease int64) ([][]byte, error) {
		if listed[lease] {
			return nil, nil
		}
		listed[lease] = true
		return keys(lease)
	}
}

// checkCurrentRevision rejects a token whose auth revision is older or newer than the current one.
// As in etcd, only reads make this check. Writes and watches reject only older revisions. A token
// with a newer revision can only come from another issuer that has the signing key.
func (c *Caller) checkCurrentRevision() error {
	if c.revision != 0 && c.revision != c.rules.state.Revision() {
		return rpctypes.ErrGRPCAuthOldRevision
	}
	return nil
}

// reads reports whether a transaction contains only range requests.
func reads(m *pb.TxnRequest) bool {
	write := func(op *pb.RequestOp) bool { return op.GetRequestRange() == nil }
	return !slices.ContainsFunc(m.Success, write) && !slices.ContainsFunc(m.Failure, write)
}

func (c *Caller) put(m *pb.PutRequest, keys func(int64) ([][]byte, error)) error {
	if err := c.Write(m.Key, nil); err != nil {
		return err
	}
	if m.Lease != 0 && keys != nil && c.Root() != nil {
		attached, err := keys(m.Lease)
		if err != nil {
			return err
		}
		if err := c.WriteAll(attached); err != nil {
			return err
		}
	}
	if m.PrevKv {
		return c.Read(m.Key, nil)
	}
	return nil
}

func (c *Caller) delete(m *pb.DeleteRangeRequest) error {
	if err := c.Write(m.Key, m.RangeEnd); err != nil {
		return err
	}
	if m.PrevKv {
		return c.Read(m.Key, m.RangeEnd)
	}
	return nil
}

// txn checks the permissions for everything that a transaction could do: the operations of both
// branches, and the compares. Compares need read permission because they reveal values.
func (c *Caller) txn(m *pb.TxnRequest, keys func(int64) ([][]byte, error)) error {
	for _, cmp := range m.Compare {
		if err := c.Read(cmp.Key, cmp.RangeEnd); err != nil {
			return err
		}
	}
	for _, ops := range [][]*pb.RequestOp{m.Success, m.Failure} {
		for _, op := range ops {
			if err := c.op(op, keys); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *Caller) op(op *pb.RequestOp, keys func(int64) ([][]byte, error)) error {
	switch o := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		if m := o.RequestRange; m != nil {
			return c.Read(m.Key, m.RangeEnd)
		}
	case *pb.RequestOp_RequestPut:
		if m := o.RequestPut; m != nil {
			return c.put(m, keys)
		}
	case *pb.RequestOp_RequestDeleteRange:
		if m := o.RequestDeleteRange; m != nil {
			return c.delete(m)
		}
	case *pb.RequestOp_RequestTxn:
		if m := o.RequestTxn; m != nil {
			return c.txn(m, keys)
		}
	}
	return nil
}

// Readable returns the key ranges that the caller may read. The spans are sorted, do not overlap,
// and use kvd's internal key encoding (package keyspace).
func (c *Caller) Readable() ([]keyspace.Span, error) {
	if c.off() {
		return []keyspace.Span{keyspace.Users()}, nil
	}
	if err := c.known(); err != nil {
		return nil, err
	}
	p := c.rules.permissionsOf(c.name)
	if p == nil {
		return nil, rpctypes.ErrGRPCPermissionDenied
	}
	if p.root {
		return []keyspace.Span{keyspace.Users()}, nil
	}
	spans := make([]keyspace.Span, len(p.read))
	for i, r := range p.read {
		spans[i] = keyspace.Span{Start: keyspace.User(r.start), End: keyspace.UserEnd()}
		if r.end != nil {
			spans[i].End = keyspace.User(r.end)
		}
	}
	return spans, nil
}

// Around returns the largest key range that contains key and that the caller may read. If the
// caller may not read key, it returns the largest such range that the caller may write. If the
// caller may do neither, the range contains only key. A nil end means no upper bound.
func (c *Caller) Around(key []byte) (start, end []byte) {
	if c.Root() == nil {
		return nil, nil
	}
	if p := c.rules.permissionsOf(c.name); p != nil {
		for _, granted := range []ranges{p.read, p.write} {
			if in, ok := granted.around(key); ok {
				return in.start, in.end
			}
		}
	}
	in := intervalOf(key, nil)
	return in.start, in.end
}

// The following checks apply to a standby cluster (see package clusterstate). A standby serves
// Range requests and watches of the past. It rejects writes and other watches, which clients must
// send to the source cluster.

const restoring = "kvd: a backup is being restored into this cluster: retry when the restore is complete"

// ReadableStandby reports whether the cluster is a standby that serves reads.
func (r *Rules) ReadableStandby() bool {
	b := r.state.Standby()
	return b != nil && !b.Copying
}

// Change returns an error if the cluster is a standby. It is the check for requests that change
// data or leases.
func (c *Caller) Change() error {
	b := c.rules.state.Standby()
	if b == nil {
		return nil
	}
	if b.Restoring {
		return status.Error(codes.FailedPrecondition, restoring)
	}
	return status.Errorf(codes.FailedPrecondition,
		"kvd: this cluster is a standby of cluster %x at %q: send the request there until the cutover", b.Source, b.Name)
}

// ChangeAsRoot checks that the cluster is not a standby and that the caller has the root role.
func (c *Caller) ChangeAsRoot() error {
	if err := c.Change(); err != nil {
		return err
	}
	return c.Root()
}

// changeUsers checks that the caller may change users and roles. A standby allows that only if it
// does not copy them from its source.
func (c *Caller) changeUsers() error {
	if b := c.rules.state.Standby(); b != nil && b.OwnUsers {
		return c.Root()
	}
	return c.ChangeAsRoot()
}

// disableAuth checks that the caller may disable authentication.
func (c *Caller) disableAuth() error {
	if err := c.changeUsers(); err != nil || c.rules.state.Standby() == nil {
		return err
	}
	return status.Error(codes.FailedPrecondition, "kvd: cannot disable authentication on a standby: retry after the cutover")
}

// checkStandby rejects the requests that a standby does not serve.
func (c *Caller) checkStandby(m proto.Message) error {
	b := c.rules.state.Standby()
	if _, reads := m.(*pb.RangeRequest); b == nil || (reads && !b.Copying) {
		return nil
	} else if reads && b.Restoring {
		return status.Error(codes.Unavailable, restoring)
	} else if reads {
		return status.Errorf(codes.Unavailable,
			"kvd: this cluster is still copying cluster %x at %q: send the request there until the copy is complete",
			b.Source, b.Name)
	}
	return c.Change()
}
