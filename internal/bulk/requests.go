package bulk

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// LargeRead is the work, in bytes, from which a read is bulk work.
const LargeRead = 256 << 10

// ReadsRanges reports whether a request may read the rows of more than a few keys.
func ReadsRanges(m proto.Message) bool {
	switch r := m.(type) {
	case *pb.RangeRequest:
		return len(r.GetRangeEnd()) > 0 && !r.CountOnly
	case *pb.DeleteRangeRequest:
		return len(r.GetRangeEnd()) > 0 && r.PrevKv
	case *pb.TxnRequest:
		ranged := func(op *pb.RequestOp) bool {
			return ReadsRanges(op.GetRequestRange()) || ReadsRanges(op.GetRequestTxn())
		}
		return slices.ContainsFunc(r.GetCompare(), func(c *pb.Compare) bool { return len(c.GetRangeEnd()) > 0 }) ||
			slices.ContainsFunc(r.GetSuccess(), ranged) || slices.ContainsFunc(r.GetFailure(), ranged)
	}
	return false
}
