package auth

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// The checks in this file apply to a standby cluster (see package clusterstate). A standby serves
// Range requests. It rejects writes and watches, which clients must send to the source cluster.

const restoring = "kvd: a backup is being restored into this cluster: retry when the restore is complete"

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
