package auth

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func put(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}}
}

func get(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(key)}}}
}

func del(key string, prev bool) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key), PrevKv: prev}}}
}

func nest(m *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: m}}
}

func compare(key string) *pb.Compare { return &pb.Compare{Key: []byte(key)} }

// TestEachKVRequestKindRequiresItsPermissions checks which permissions each kind of KV request
// requires.
func TestEachKVRequestKindRequiresItsPermissions(t *testing.T) {
	w := newFixture(t, nil)
	w.user("root", "x", "root")
	w.role("role")
	w.grant("role", "r", "", kvdpb.AuthPermission_READ)
	w.grant("role", "w", "", kvdpb.AuthPermission_WRITE)
	w.grant("role", "b", "", kvdpb.AuthPermission_READWRITE)
	w.user("u", "x", "role")
	w.user("none", "x")
	w.turn(true)
	w.f.catchUp()
	rules := w.s.Rules()
	attached := func(lease int64) ([][]byte, error) {
		return map[int64][][]byte{1: {[]byte("w"), []byte("b")}, 2: {[]byte("r")}}[lease], nil
	}
	for i, c := range []struct {
		m    proto.Message
		want bool
	}{
		{&pb.RangeRequest{Key: []byte("r")}, true},
		{&pb.RangeRequest{Key: []byte("w")}, false},
		{&pb.RangeRequest{Key: []byte("b")}, true},
		{&pb.RangeRequest{Key: []byte("b"), RangeEnd: []byte("c")}, false},
		{&pb.PutRequest{Key: []byte("r")}, false},
		{&pb.PutRequest{Key: []byte("w")}, true},
		{&pb.PutRequest{Key: []byte("w"), PrevKv: true}, false},
		{&pb.PutRequest{Key: []byte("b"), PrevKv: true}, true},
		{&pb.PutRequest{Key: []byte("b"), Lease: 1}, true},
		{&pb.PutRequest{Key: []byte("b"), Lease: 2}, false},
		{&pb.PutRequest{Key: []byte("b"), Lease: 3}, true},
		{&pb.DeleteRangeRequest{Key: []byte("w")}, true},
		{&pb.DeleteRangeRequest{Key: []byte("w"), PrevKv: true}, false},
		{&pb.DeleteRangeRequest{Key: []byte("r")}, false},
		{&pb.TxnRequest{}, true},
		{&pb.TxnRequest{Compare: []*pb.Compare{compare("w")}}, false},
		{&pb.TxnRequest{Compare: []*pb.Compare{compare("r")}, Success: []*pb.RequestOp{put("w")}, Failure: []*pb.RequestOp{get("r"), del("b", true)}}, true},
		{&pb.TxnRequest{Success: []*pb.RequestOp{put("r")}}, false},
		{&pb.TxnRequest{Failure: []*pb.RequestOp{get("w")}}, false},
		{&pb.TxnRequest{Failure: []*pb.RequestOp{del("w", true)}}, false},
		{&pb.TxnRequest{Success: []*pb.RequestOp{nest(&pb.TxnRequest{Failure: []*pb.RequestOp{nest(&pb.TxnRequest{Success: []*pb.RequestOp{put("r")}})}})}},
			false},
		{&pb.TxnRequest{Success: []*pb.RequestOp{nest(&pb.TxnRequest{Compare: []*pb.Compare{compare("w")}})}}, false},
		{&pb.TxnRequest{Success: []*pb.RequestOp{nest(&pb.TxnRequest{Success: []*pb.RequestOp{put("w"), get("r")}})}}, true},
		{&pb.CompactionRequest{}, false},
	} {
		err := rules.Named("u").KV(c.m, attached)
		if c.want {
			require.NoError(t, err, "request %d", i)
		} else {
			require.Equal(t, rpctypes.ErrGRPCPermissionDenied, err, "request %d", i)
		}
		if _, kv := c.m.(*pb.CompactionRequest); !kv {
			require.NoError(t, rules.Named("root").KV(c.m, attached), "root, request %d", i)
		}
	}
	readable, err := rules.Named("u").Readable()
	require.NoError(t, err)
	require.NotEmpty(t, readable)
	for _, k := range []string{"r", "b", "w", "x"} {
		covered := slices.ContainsFunc(readable, func(s keyspace.Span) bool { return s.Contains(keyspace.User([]byte(k))) })
		require.Equal(t, rules.Named("u").Read([]byte(k), nil) == nil, covered, k)
	}
	readable, err = rules.Named("root").Readable()
	require.NoError(t, err)
	require.Equal(t, []keyspace.Span{keyspace.Users()}, readable)
	_, err = rules.Named("").Readable()
	require.Equal(t, rpctypes.ErrGRPCUserEmpty, err)
	_, err = rules.Named("gone").Readable()
	require.Equal(t, rpctypes.ErrGRPCPermissionDenied, err)
	require.Equal(t, rpctypes.ErrGRPCUserEmpty, rules.Named("").Read([]byte("r"), nil))
	require.Equal(t, rpctypes.ErrGRPCUserEmpty, rules.Named("").Root())
	require.Equal(t, rpctypes.ErrGRPCUserEmpty, rules.Named("").User())
	require.Equal(t, rpctypes.ErrGRPCPermissionDenied, rules.Named("none").Read([]byte("r"), nil))
	require.Equal(t, rpctypes.ErrGRPCPermissionDenied, rules.Named("gone").Read([]byte("r"), nil))
	require.Equal(t, rpctypes.ErrGRPCUserNotFound, rules.Named("gone").Root())
	require.Equal(t, rpctypes.ErrGRPCAuthOldRevision, (&Caller{rules: rules, name: "u", revision: 1}).Read([]byte("r"), nil))
	require.Equal(t, rpctypes.ErrGRPCPermissionDenied, rules.Named("u").Watch(nil, []byte{0}))
	require.NoError(t, rules.Named("root").Watch(nil, []byte{0}))
	require.NoError(t, rules.Named("u").Watch([]byte("r"), nil))
	require.NoError(t, NewRules(newFakePlacement().Auth()).Named("").Root(), "auth is off")
}

// The key range that Caller.Around returns never extends to keys that the caller has no permission
// for.
func TestPermittedRangeAroundKeyExcludesForbiddenKeys(t *testing.T) {
	w := newFixture(t, nil)
	w.user("root", "x", "root")
	w.role("role")
	w.grant("role", "b", "d", kvdpb.AuthPermission_READ)
	w.grant("role", "c", "f", kvdpb.AuthPermission_WRITE)
	w.grant("role", "x", "\x00", kvdpb.AuthPermission_READWRITE)
	w.user("u", "x", "role")
	w.turn(true)
	w.f.catchUp()
	rules := w.s.Rules()
	for _, c := range [][4]string{
		{"u", "b", "b", "d"}, {"u", "c", "b", "d"}, {"u", "e", "c", "f"}, {"u", "y", "x", ""}, {"u", "a", "a", "a\x00"},
		{"root", "a", "", ""}, {"gone", "a", "a", "a\x00"}, {"", "a", "a", "a\x00"},
	} {
		start, end := rules.Named(c[0]).Around([]byte(c[1]))
		require.Equal(t, c[2:], []string{string(start), string(end)}, "%s, around %s", c[0], c[1])
	}
}

// Reads accept only tokens of the current auth revision. Writes and watches also accept a later
// revision.
func TestTokenRevisionMustNotBeStaleAndMustMatchExactlyForReads(t *testing.T) {
	w := newFixture(t, nil)
	w.user("root", "x", "root")
	w.turn(true)
	w.f.catchUp()
	rules, key := w.s.Rules(), []byte("k")
	present := rules.state.Revision()
	old := rpctypes.ErrGRPCAuthOldRevision
	for _, row := range []struct {
		m             proto.Message
		before, ahead error
	}{
		{&pb.RangeRequest{Key: key}, old, old},
		{&pb.TxnRequest{Success: []*pb.RequestOp{get("k")}}, old, old},
		{&pb.TxnRequest{Success: []*pb.RequestOp{get("k")}, Failure: []*pb.RequestOp{put("k")}}, old, nil},
		{&pb.PutRequest{Key: key}, old, nil},
		{&pb.DeleteRangeRequest{Key: key}, old, nil},
	} {
		for revision, want := range map[uint64]error{present - 1: row.before, present: nil, present + 1: row.ahead} {
			c := &Caller{rules: rules, name: "root", revision: revision}
			require.Equal(t, want, c.KV(row.m, nil), "%T at %d of %d", row.m, revision, present)
		}
	}
	require.NoError(t, (&Caller{rules: rules, name: "root", revision: present + 1}).Watch(key, nil))
	require.Equal(t, old, (&Caller{rules: rules, name: "root", revision: present - 1}).Watch(key, nil))
}

func TestTransactionListsEachLeaseOnce(t *testing.T) {
	w := newFixture(t, nil)
	w.enableWithUsers()
	txn := &pb.TxnRequest{}
	for _, lease := range []int64{1, 2, 1, 2, 3} {
		op := put("k")
		op.GetRequestPut().Lease = lease
		txn.Success = append(txn.Success, op)
	}
	var listed []int64
	err := w.s.Rules().Named("alice").KV(txn, func(lease int64) ([][]byte, error) {
		listed = append(listed, lease)
		return map[int64][][]byte{1: {[]byte("k")}, 3: {[]byte("forbidden")}}[lease], nil
	})
	require.Equal(t, rpctypes.ErrGRPCPermissionDenied, err)
	require.Equal(t, []int64{1, 2, 3}, listed)
}
