package direct

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestRouteMatchesOnlyRequestsWithAllKeysInItsRange(t *testing.T) {
	at := &route{start: []byte("d"), end: []byte("m")}
	last := &route{start: []byte("d")}
	b := func(s string) []byte { return []byte(s) }
	put := func(key string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: b(key)}}}
	}
	read := func(key, end string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: b(key), RangeEnd: b(end)}}}
	}
	drop := func(key, end string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: b(key), RangeEnd: b(end)}}}
	}
	nested := func(ops ...*pb.RequestOp) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Failure: ops}}}
	}
	deep := put("e")
	for range maxNesting {
		deep = nested(deep)
	}
	const get, del, txn = pb.KV_Range_FullMethodName, pb.KV_DeleteRange_FullMethodName, pb.KV_Txn_FullMethodName
	for name, c := range map[string]struct {
		method          string
		req             any
		ok, here, above bool
	}{
		"a key":                  {get, &pb.RangeRequest{Key: b("d")}, true, true, true},
		"the key behind the end": {get, &pb.RangeRequest{Key: b("m")}, true, false, true},
		"a key before the start": {get, &pb.RangeRequest{Key: b("c")}, true, false, false},
		"all of the shard":       {get, &pb.RangeRequest{Key: b("d"), RangeEnd: b("m")}, true, true, true},
		"more than the shard":    {get, &pb.RangeRequest{Key: b("d"), RangeEnd: b("m\x00")}, true, false, true},
		"all keys from one on":   {get, &pb.RangeRequest{Key: b("e"), RangeEnd: b("\x00")}, true, false, true},
		"an empty range":         {get, &pb.RangeRequest{Key: b("e"), RangeEnd: b("e")}, false, false, false},
		"no key":                 {get, &pb.RangeRequest{}, false, false, false},
		"a read that may be old": {get, &pb.RangeRequest{Key: b("e"), Serializable: true}, false, false, false},
		"a deletion":             {del, &pb.DeleteRangeRequest{Key: b("e"), RangeEnd: b("f")}, true, true, true},
		"a put":                  {pb.KV_Put_FullMethodName, &pb.PutRequest{Key: b("e")}, true, true, true},
		"a compaction":           {pb.KV_Compact_FullMethodName, &pb.CompactionRequest{}, false, false, false},
		"something else":         {pb.Auth_RoleRevokePermission_FullMethodName, &pb.AuthRoleRevokePermissionRequest{Key: b("e")}, false, false, false},
		"what is no message":     {get, 7, false, false, false},
		"a transaction": {
			txn, &pb.TxnRequest{Compare: []*pb.Compare{{Key: b("d")}}, Success: []*pb.RequestOp{put("e"), read("f", "m")}}, true, true, true,
		},
		"a compare elsewhere":      {txn, &pb.TxnRequest{Compare: []*pb.Compare{{Key: b("a")}}, Success: []*pb.RequestOp{put("e")}}, true, false, false},
		"a compare of a range":     {txn, &pb.TxnRequest{Compare: []*pb.Compare{{Key: b("e"), RangeEnd: b("z")}}}, true, false, true},
		"another branch elsewhere": {txn, &pb.TxnRequest{Success: []*pb.RequestOp{put("e")}, Failure: []*pb.RequestOp{drop("l", "n")}}, true, false, true},
		"a nested key elsewhere":   {txn, &pb.TxnRequest{Success: []*pb.RequestOp{put("e"), nested(nested(put("z")))}}, true, false, true},
		"nested far too deep":      {txn, &pb.TxnRequest{Success: []*pb.RequestOp{deep}}, false, false, false},
		"an empty transaction":     {txn, &pb.TxnRequest{}, false, false, false},
		"an empty operation":       {txn, &pb.TxnRequest{Success: []*pb.RequestOp{put("e"), {}, nil}}, false, false, false},
	} {
		k, ok := keysOf(c.method, c.req)
		require.Equal(t, c.ok, ok, name)
		if ok {
			require.Equal(t, c.here, at.holds(k), name)
			require.Equal(t, c.above, last.holds(k), name)
		}
	}
}
