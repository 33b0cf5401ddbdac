package api

import (
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/syncutil"
)

// headers creates the response headers of a member.
type headers struct {
	member  uint64
	cluster Cluster
	// returned is the highest revision that the member has put into a header. Its serializable
	// reads do not go below that revision.
	returned *atomic.Int64
}

// note must be called before a revision is sent to a client.
func (h headers) note(revision int64) { syncutil.RaiseAtomic(h.returned, revision) }

// fill sets the fields of a header. revision is 0 for a response without a revision.
func (h headers) fill(to *pb.ResponseHeader, revision int64) {
	to.ClusterId, to.MemberId, to.RaftTerm = h.cluster.ClusterID(), h.member, h.cluster.Term()
	to.Revision = revision
	h.note(revision)
}

func (h headers) header(revision int64) *pb.ResponseHeader {
	m := &pb.ResponseHeader{}
	h.fill(m, revision)
	return m
}
