package etcddir_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/adopt/etcddir"
	"github.com/kvd-io/kvd/feature/adopt/plan"
)

// storeKey writes a version of a key, or for an empty value its deletion.
func (f *fixture) storeKey(revision int64, key, value string) {
	kv := &etcdfile.KeyValue{Key: []byte(key)}
	if value != "" {
		kv.Value, kv.Create, kv.Mod, kv.Version = []byte(value), revision, revision, 1
	}
	f.store("key", etcdfile.AppendRevision(nil, etcdfile.Revision{Main: revision, Tombstone: value == ""}), etcdfile.AppendKeyValue(nil, kv))
}

func TestDigestCoversOnlyWhatBothMembersHave(t *testing.T) {
	behind := newFixture(t)
	for i, row := range [][2]string{{"a", "1"}, {"gone", "1"}, {"a", "2"}, {"gone", ""}, {"b", "1"}} {
		behind.storeKey(int64(i)+2, row[0], row[1])
	}
	compacted := func(a string) *etcddir.Fingerprint {
		f := newFixture(t)
		f.storeKey(4, "a", a)
		f.storeKey(6, "b", "1")
		f.storeKey(7, "a", "3")
		return f.inspect().Fingerprint
	}
	window := plan.Window{Compacted: 5, Revision: 6}
	want := behind.inspect().Fingerprint.Digest(window)
	require.Equal(t, want, compacted("2").Digest(window))
	require.NotEqual(t, want, compacted("3").Digest(window))
	require.Zero(t, compacted("2").Digest(plan.Window{Compacted: 7, Revision: 6}).Keys)
}

func TestLogVouchesForRows(t *testing.T) {
	f := newFixture(t)
	op := func(put *pb.PutRequest) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
	}
	nested := &pb.TxnRequest{Success: []*pb.RequestOp{op(&pb.PutRequest{Key: []byte("nested"), Value: []byte("2")})}}
	f.request(&pb.InternalRaftRequest{Put: &pb.PutRequest{Key: []byte("put"), Value: []byte("1")}})
	f.request(&pb.InternalRaftRequest{Txn: &pb.TxnRequest{Failure: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestTxn{RequestTxn: nested}}, op(&pb.PutRequest{Key: []byte("kept"), IgnoreValue: true}),
	}}})
	for i, row := range [][2]string{{"put", "1"}, {"nested", "2"}, {"kept", "3"}, {"put", ""}} {
		f.storeKey(int64(i)+2, row[0], row[1])
	}
	require.Zero(t, f.inspect().Fingerprint.Unlogged)
	f.storeKey(3, "nested", "3")
	require.EqualValues(t, 3, f.inspect().Fingerprint.Unlogged)
	f.storeKey(5, "pud", "")
	require.EqualValues(t, 5, f.inspect().Fingerprint.Unlogged)
}

func TestPartsRecordTheEntriesThatMayChangeThem(t *testing.T) {
	f := newFixture(t)
	f.request(&pb.InternalRaftRequest{LeaseGrant: &pb.LeaseGrantRequest{ID: 7, TTL: 9}})
	f.request(&pb.InternalRaftRequest{LeaseRevoke: &pb.LeaseRevokeRequest{ID: math.MinInt64 + 8}})
	f.request(&pb.InternalRaftRequest{AuthRoleDelete: &pb.AuthRoleDeleteRequest{Role: "old"}})
	f.request(&pb.InternalRaftRequest{AuthRoleList: &pb.AuthRoleListRequest{}})
	role := func(key string) map[string]plan.Part {
		f.store("authRoles", []byte("app"), f.encode(&authpb.Role{Name: []byte("app"), KeyPermission: []*authpb.Permission{{Key: []byte(key)}}}))
		return f.inspect().Fingerprint.Parts
	}
	parts := role("a")
	require.Equal(t, []uint64{1, 2, 3}, []uint64{parts["leases/7"].Changed, parts["leases/8"].Changed, parts[plan.Users].Changed})
	require.NotEqual(t, parts[plan.Users], role("b")[plan.Users])
}

func TestDatabaseProvesThatARemovalIsCommitted(t *testing.T) {
	f := newFixture(t)
	f.change(raftpb.ConfChangeRemoveNode, 3, nil)
	require.Len(t, f.inspect().Voters, 3)
	f.store("members_removed", []byte("3"), []byte("removed"))
	require.Len(t, f.inspect().Voters, 2)
	require.Contains(t, f.inspect().Removed, uint64(3))
}

func TestNextWriteIsTheFirstPendingEntryThatMayWrite(t *testing.T) {
	f := newFixture(t)
	f.put("applied")
	f.database("db", 1)
	f.request(&pb.InternalRaftRequest{AuthRoleList: &pb.AuthRoleListRequest{}})
	require.Zero(t, f.inspect().Fingerprint.NextWrite)
	f.request(&pb.InternalRaftRequest{DeleteRange: &pb.DeleteRangeRequest{Key: []byte("applied")}})
	f.put("later")
	require.EqualValues(t, 3, f.inspect().Fingerprint.NextWrite)
}

func TestCompactionRevisionIsComparedAndCheckedAgainstTheLog(t *testing.T) {
	f := newFixture(t)
	f.storeKey(30, "a", "1")
	f.request(&pb.InternalRaftRequest{Compaction: &pb.CompactionRequest{Revision: 4}})
	for _, revision := range []int64{4, 20} {
		f.store("meta", []byte("scheduledCompactRev"), etcdfile.AppendRevision(nil, etcdfile.Revision{Main: revision}))
		data := f.inspect().Fingerprint
		require.Equal(t, plan.Part{Sum: uint64(revision), Changed: 1}, data.Parts[plan.Compaction])
		require.Equal(t, revision == 4, data.CompactionLogged)
	}
}
