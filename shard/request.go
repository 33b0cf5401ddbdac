package shard

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Request is one etcd KV request whose keys all lie in one shard.
//
// The caller must not modify or recycle a Request that it has passed to Replica.Do, even after
// Done. A write that was reported as ambiguous continues, and the replica still reads its Request.
type Request struct {
	// Ctx carries the client's deadline and cancellation, which are honored only until a write has
	// requested its revision.
	Ctx context.Context

	// Exactly one of these is set. It has user keys and has passed package api/check. Neither the
	// replica nor the caller may modify it.
	Range  *pb.RangeRequest
	Put    *pb.PutRequest
	Delete *pb.DeleteRangeRequest
	Txn    *pb.TxnRequest
	// Part is a step of a cross-shard transaction.
	Part *kvdpb.PartRequest
	// Session, for a Part, ends when the coordinator's member is lost. It is nil for a local
	// coordinator.
	Session context.Context

	// Confirm, for a Range, requests only the reply's Revision, Generation and Applied, with which
	// a gateway can read its own replica (Replica.Copy).
	Confirm bool

	// ReadRev is the revision at which to read a Range that is part of a cross-shard read. The
	// router obtained it after the client's request arrived. If zero, the owner obtains one.
	ReadRev int64
	// ReadStamp is the stamp that came with ReadRev. The zero value makes the
	// owner ask for a reading of its own, a round trip more.
	ReadStamp ownership.Stamp

	// Auth is the auth version (ownership.Stamp.AuthVersion) under which the gateway authorized the
	// request. It is zero if auth was off, and AuthExempt for internal requests. If the current
	// version differs, the request fails with ErrOldAuth before it reads or gets a revision.
	Auth uint64

	// Writer identifies the client that sent the request or transaction.
	Writer writers.Writer

	// Done is called exactly once, possibly before Do returns, on whatever
	// goroutine finished the request. It must not block.
	Done func(*Reply, error)
}

// checked reports whether the request's authorization is valid under the given auth version.
func (r *Request) checked(version uint64) bool {
	return r.Auth == version || r.Auth == ownership.AuthExempt
}

// Reply is the result of a Request.
type Reply struct {
	// Exactly the response to the request's kind is set, none with Confirm.
	// Header.Revision is set, the rest of the header is left to package api.
	Range  *pb.RangeResponse
	Put    *pb.PutResponse
	Delete *pb.DeleteRangeResponse
	Txn    *pb.TxnResponse
	Part   *kvdpb.PartReply

	// Revision is Header.Revision: the revision of the write or read.
	Revision int64
	// Applied is the raft index up to which the owner had applied when the
	// answer was taken.
	Applied uint64
	// Generation is that of the shard's descriptor at that moment.
	Generation uint64
}

// Resolved says that every write of Span at or below Revision is applied at
// raft index Applied of the shard's log, and that none can appear later.
type Resolved struct {
	Shard      uint64
	Generation uint64
	Span       keyspace.Span
	Applied    uint64
	Revision   int64
}
