package etcddir

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/mvcc"
)

// maxScopeRanges limits the ranges that each row is compared with. A Scope with more includes all
// keys.
const maxScopeRanges = 64

// Scope is the part of a database that a series of requests can change, or that can decide their
// effect: the keys that they write or compare, and the keys of the leases that they use or revoke.
type Scope struct {
	keys   map[string]bool
	ranges [][2][]byte
	leases map[int64]bool
	// putBytes bounds the space in a store for the requests' puts and for their deletions.
	putBytes int64
}

// NewScope returns the scope of no request.
func NewScope() *Scope { return &Scope{keys: map[string]bool{}, leases: map[int64]bool{}} }

// Add extends the scope by a request.
func (s *Scope) Add(r *pb.InternalRaftRequest) {
	s.leases[r.LeaseRevoke.GetID()] = true
	s.add(r.Put, r.DeleteRange, r.Txn)
}

// add adds the arguments that are not nil.
func (s *Scope) add(put *pb.PutRequest, remove *pb.DeleteRangeRequest, txn *pb.TxnRequest) {
	if put != nil {
		s.keys[string(put.Key)], s.leases[put.Lease] = true, true
		s.putBytes += mvcc.ImportedBytes(len(put.Key), len(put.Value), true) + mvcc.ImportedBytes(len(put.Key), 0, false)
	}
	s.addRange(remove.GetKey(), remove.GetRangeEnd())
	for _, c := range txn.GetCompare() {
		s.addRange(c.GetKey(), c.GetRangeEnd())
	}
	for _, op := range slices.Concat(txn.GetSuccess(), txn.GetFailure()) {
		s.add(op.GetRequestPut(), op.GetRequestDeleteRange(), op.GetRequestTxn())
	}
}

func (s *Scope) addRange(key, end []byte) {
	s.keys[string(key)] = true
	if len(end) > 0 {
		s.ranges = append(s.ranges, [2][]byte{key, end})
	}
}

// Includes reports whether a row is in the scope. Call it with the rows in revision order. Once it
// has included a row, it includes all later rows of the same key.
func (s *Scope) Includes(kv *etcdfile.KeyValue) bool {
	if kv.Lease != 0 && s.leases[kv.Lease] {
		s.keys[string(kv.Key)] = true
	}
	return s.keys[string(kv.Key)] || len(s.ranges) > maxScopeRanges || slices.ContainsFunc(s.ranges, func(r [2][]byte) bool {
		return bytes.Compare(kv.Key, r[0]) >= 0 && (string(r[1]) == "\x00" || bytes.Compare(kv.Key, r[1]) < 0)
	})
}
