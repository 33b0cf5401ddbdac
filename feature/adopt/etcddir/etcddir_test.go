package etcddir_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/membershippb"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/adopt/applier"
	"github.com/kvd-io/kvd/feature/adopt/etcddir"
)

// These tests build the states that real etcd reaches only by accident. Package tests/adopt uses
// real directories.

func TestMain(m *testing.M) {
	applier.RunIfChild()
	wal.SegmentSizeBytes = 16 << 10
	os.Exit(m.Run())
}

// fixture is the directory of member 1 in a cluster of the members 1, 2 and 3.
type fixture struct {
	*testing.T
	etcddir.Paths
	wal *wal.WAL
	// term, commit and next describe the next entry.
	term, commit, next uint64
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{T: t, Paths: etcddir.Paths{Member: t.TempDir()}, term: 2, next: 1}
	require.NoError(t, os.Mkdir(f.path("snap"), 0o700))
	f.database("db", 0)
	var err error
	f.wal, err = wal.Create(zap.NewNop(), f.path("wal"), f.encode(&pb.Metadata{NodeID: new(uint64(1)), ClusterID: new(uint64(9))}))
	require.NoError(t, err)
	t.Cleanup(f.stop)
	return f
}

func (f *fixture) stop() {
	if f.wal != nil {
		require.NoError(f, f.wal.Close())
		f.wal = nil
	}
}

func (f *fixture) path(name string) string { return filepath.Join(f.Member, name) }

func (f *fixture) encode(m proto.Message) []byte {
	data, err := proto.Marshal(m)
	require.NoError(f, err)
	return data
}

func (f *fixture) member(id uint64, learner bool) []byte {
	data, err := json.Marshal(etcdfile.Member{
		ID: id, Name: fmt.Sprint("m", id), IsLearner: learner,
		PeerURLs: []string{fmt.Sprintf("http://m%d:2380", id)}, ClientURLs: []string{fmt.Sprintf("http://m%d:2379", id)},
	})
	require.NoError(f, err)
	return data
}

// database writes a database without keys that has applied the log up to an index.
func (f *fixture) database(name string, index uint64) {
	db, err := bbolt.Open(f.path("snap/"+name), 0o600, &bbolt.Options{NoSync: true})
	require.NoError(f, err)
	require.NoError(f, db.Update(func(tx *bbolt.Tx) error {
		for name, rows := range map[string]map[string][]byte{
			"key":     nil,
			"meta":    {"consistent_index": binary.BigEndian.AppendUint64(nil, index)},
			"cluster": {"clusterVersion": []byte("3.6.0")},
			"members": {"1": f.member(1, false), "2": f.member(2, false), "3": f.member(3, false)},
		} {
			bucket, err := tx.CreateBucketIfNotExists([]byte(name))
			require.NoError(f, err)
			for key, value := range rows {
				require.NoError(f, bucket.Put([]byte(key), value))
			}
		}
		return nil
	}))
	require.NoError(f, db.Close())
}

func (f *fixture) append(kind raftpb.EntryType, data []byte) {
	require.NoError(f, f.wal.Save(&raftpb.HardState{Term: new(f.term), Commit: new(f.commit)},
		[]*raftpb.Entry{{Term: new(f.term), Index: new(f.next), Type: &kind, Data: data}}))
	f.next++
}

func (f *fixture) request(r *pb.InternalRaftRequest) { f.append(raftpb.EntryNormal, f.encode(r)) }

func (f *fixture) put(keys ...string) {
	for _, key := range keys {
		f.request(&pb.InternalRaftRequest{Put: &pb.PutRequest{Key: []byte(key), Value: make([]byte, 10)}})
	}
}

// fillFile makes the WAL continue in a new file.
func (f *fixture) fillFile() {
	f.request(&pb.InternalRaftRequest{Put: &pb.PutRequest{Key: []byte("large"), Value: make([]byte, 2*wal.SegmentSizeBytes)}})
	f.put("after")
}

func (f *fixture) change(kind raftpb.ConfChangeType, id uint64, context []byte) {
	f.append(raftpb.EntryConfChange, f.encode(&raftpb.ConfChange{Type: &kind, NodeId: &id, Context: context}))
}

func (f *fixture) snapshot(index uint64) {
	require.NoError(f, f.wal.SaveSnapshot(&walpb.Snapshot{Term: new(f.term), Index: &index, ConfState: &raftpb.ConfState{}}))
}

func (f *fixture) segments() []string {
	f.stop()
	names, err := filepath.Glob(f.path("wal/*.wal"))
	require.NoError(f, err)
	return names
}

// edit changes the first WAL file at the first occurrence of a text.
func (f *fixture) edit(text string, change func(content []byte, at int)) {
	name := f.segments()[0]
	content, err := os.ReadFile(name)
	require.NoError(f, err)
	change(content, bytes.Index(content, []byte(text)))
	require.NoError(f, os.WriteFile(name, content, 0o600))
}

func (f *fixture) inspect() *etcddir.Info {
	info, err := etcddir.Inspect(f.Context(), f.Paths)
	require.NoError(f, err)
	return info
}

// replay returns the keys that were written, in order.
func (f *fixture) replay() (keys []string, err error) {
	file := filepath.Join(f.TempDir(), "snapshot")
	require.NoError(f, os.WriteFile(file+".tmp", []byte("left by a crash"), 0o600))
	result, err := etcddir.Replay(f.Context(), f.Paths, file, nil)
	if err != nil {
		require.NoFileExists(f, file)
		return nil, err
	}
	content, err := os.ReadFile(file)
	require.NoError(f, err)
	require.Equal(f, sha256.Sum256(content), [sha256.Size]byte(result.SHA256))
	require.Len(f, content, int(result.Size))
	r, err := etcdfile.Open(file)
	require.NoError(f, err)
	defer r.Close()
	require.NoError(f, r.VerifySum(f.Context()))
	return keys, r.Rows(f.Context(), func(_ etcdfile.Revision, kv *etcdfile.KeyValue) error {
		keys = append(keys, string(kv.Key))
		return nil
	})
}

func TestReplayAppliesTheEntriesThatEtcdWouldRecover(t *testing.T) {
	for name, c := range map[string]struct {
		build func(*fixture)
		keys  []string
		last  uint64
	}{
		"above the commit index": {func(f *fixture) { f.put("a"); f.commit = 1; f.put("b", "c") }, []string{"a", "b", "c"}, 3},
		"above the database":     {func(f *fixture) { f.put("a", "b", "c"); f.database("db", 2) }, []string{"c"}, 3},
		"in several files":       {func(f *fixture) { f.put("a"); f.fillFile(); f.put("b") }, []string{"a", "large", "after", "b"}, 4},
		"replaced by a leader":   {func(f *fixture) { f.put("a", "b", "c"); f.term, f.next = 3, 2; f.put("d") }, []string{"a", "d"}, 2},
		"database ahead of log":  {func(f *fixture) { f.put("a"); f.database("db", 2) }, nil, 2},
		"torn last record": {func(f *fixture) {
			f.put("a", "torn"+strings.Repeat("x", 2000))
			f.edit("torn", func(content []byte, at int) { clear(content[at:]) })
		}, []string{"a"}, 1},
		"database from the leader not installed": {func(f *fixture) {
			f.put("a")
			f.database(fmt.Sprintf("%016x.snap.db", 50), 50)
			f.snapshot(50)
			f.commit, f.next = 50, 51
			f.put("b")
		}, []string{"b"}, 51},
		"snapshot that never took effect": {func(f *fixture) { f.put("a"); f.snapshot(50); f.put("b") }, []string{"a", "b"}, 2},
		"entries replaced by a snapshot": {func(f *fixture) {
			f.put("a", "b", "c")
			f.term = 3
			f.snapshot(2)
			f.database("db", 2)
			require.NoError(f, f.wal.Save(&raftpb.HardState{Term: new(f.term), Commit: new(uint64(2))}, nil))
		}, nil, 2},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			c.build(f)
			f.stop()
			info := f.inspect()
			require.NoError(t, info.Err())
			require.Empty(t, info.Hole)
			require.False(t, info.MayBeStricter)
			require.Equal(t, [2]uint64{f.term, c.last}, [2]uint64{info.LastTerm, info.LastIndex})
			keys, err := f.replay()
			require.NoError(t, err)
			require.Equal(t, c.keys, keys)
		})
	}
}

func TestDamagedDirectoryIsRejected(t *testing.T) {
	for name, c := range map[string]struct {
		build func(*fixture)
		want  string
	}{
		"skipped entries":         {func(f *fixture) { f.put("a"); f.next = 5; f.put("b") }, "the WAL has a gap"},
		"lost committed entries":  {func(f *fixture) { f.commit = 5; f.put("a") }, "entry 5 is committed"},
		"missing leader database": {func(f *fixture) { f.snapshot(50); f.commit, f.next = 50, 51; f.put("a") }, "the database has a gap"},
		"missing first file":      {func(f *fixture) { f.fillFile(); require.NoError(f, os.Remove(f.segments()[0])) }, "entries 1 to"},
		"missing middle file": {func(f *fixture) {
			f.fillFile()
			f.fillFile()
			require.NoError(f, os.Remove(f.segments()[1]))
		}, "the file before"},
		"no WAL":             {func(f *fixture) { f.WAL = f.TempDir() }, "set --wal-dir"},
		"truncated database": {func(f *fixture) { require.NoError(f, os.Truncate(f.path("snap/db"), 9000)) }, "snap/db"},
		"flipped bit":        {func(f *fixture) { f.put("first", "b"); f.edit("first", func(b []byte, at int) { b[at] ^= 1 }) }, "crc mismatch"},
		"zeroed sector": {func(f *fixture) {
			f.put("zeroed"+strings.Repeat("x", 2000), "b")
			f.database("db", 1)
			f.edit("zeroed", func(b []byte, at int) { clear(b[at : at+1500]) })
		}, "the database is newer"},
		"invalid entry": {func(f *fixture) { f.append(raftpb.EntryNormal, []byte{0xff}) }, "entry 1"},
		"newer etcd": {func(f *fixture) {
			f.request(&pb.InternalRaftRequest{ClusterVersionSet: &membershippb.ClusterVersionSetRequest{Ver: "3.8.0"}})
		}, "unsupported etcd version"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			c.build(f)
			_, err := etcddir.Inspect(t.Context(), f.Paths)
			require.ErrorContains(t, err, c.want)
			_, err = f.replay()
			require.ErrorContains(t, err, c.want)
		})
	}
}

func TestRecordsAfterAZeroedSectorAreNotDiscarded(t *testing.T) {
	for name, frame := range map[string]bool{"within a record": false, "with the record's length": true} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.put("a", "b", "c", "zeroed"+strings.Repeat("x", 2000), "d", "e")
			f.edit("zeroed", func(b []byte, at int) {
				if frame { // the record has 2,000 to 2,099 bytes
					for at -= at % 8; binary.LittleEndian.Uint64(b[at:])<<8>>8/100 != 20; {
						at -= 8
					}
				}
				clear(b[at : at+1500])
			})
			info := f.inspect()
			require.Contains(t, info.Hole, "has later records")
			require.NoError(t, info.Err(), "another member may have the records")
			require.EqualValues(t, 6, info.LastIndex)
			_, err := f.replay()
			require.ErrorContains(t, err, "has later records")
		})
	}
}

func TestPanicInEtcdsPackagesIsAnError(t *testing.T) {
	f := newFixture(t)
	f.request(&pb.InternalRaftRequest{ID: 1})
	_, err := f.replay()
	require.ErrorContains(t, err, "not implemented apply")
}

func TestVotersIncludeEveryConfigurationAfterTheCommittedOne(t *testing.T) {
	f := newFixture(t)
	f.change(raftpb.ConfChangeRemoveNode, 3, nil)
	f.commit = 1
	f.change(raftpb.ConfChangeAddNode, 3, f.member(3, false)) // rejected: the ID was removed
	f.change(raftpb.ConfChangeAddNode, 6, f.member(2, false)) // rejected: the URL is taken
	f.change(raftpb.ConfChangeAddNode, 4, f.member(4, false))
	f.change(raftpb.ConfChangeRemoveNode, 4, nil)
	f.change(raftpb.ConfChangeRemoveNode, 2, nil)
	f.change(raftpb.ConfChangeAddLearnerNode, 5, f.member(5, true))
	ids := func(members []etcddir.Member) (ids []uint64) {
		for _, m := range members {
			ids = append(ids, m.ID)
		}
		return ids
	}
	info := f.inspect()
	require.Equal(t, []uint64{1, 2, 4}, ids(info.Voters))
	require.Equal(t, []uint64{1, 5}, ids(info.Members))
	require.ErrorContains(t, info.Err(), "member 5 is a learner")
	require.ErrorContains(t, info.Err(), "run etcd on this member until it has caught up")

	f.change(raftpb.ConfChangeAddNode, 5, []byte(`{"id":5,"isPromote":true}`))
	require.NoError(t, f.inspect().Err())
	f.change(raftpb.ConfChangeRemoveNode, 1, nil)
	require.ErrorContains(t, f.inspect().Err(), "this member (1) was removed")
}

func TestOnlyDenialsThatOlderEtcdLacksFailTheReplay(t *testing.T) {
	put := func(key string, prevKV bool) []*pb.RequestOp {
		return []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), PrevKv: prevKV}}}}
	}
	nested := []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: put("other", false)}}}}
	for name, c := range map[string]struct {
		ops  []*pb.RequestOp
		keys []string
		err  error
	}{
		"allowed":                {ops: put("own", false), keys: []string{"own"}},
		"denied by all releases": {ops: put("other", true)},
		"prev_kv":                {ops: put("own", true), err: etcddir.ErrStricter},
		"nested":                 {ops: nested, err: etcddir.ErrStricter},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			for _, r := range []*pb.InternalRaftRequest{
				{AuthUserAdd: &pb.AuthUserAddRequest{Name: "root"}},
				{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}},
				{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "app"}},
				{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{
					Name: "app", Perm: &authpb.Permission{PermType: authpb.Permission_WRITE, Key: []byte("own")},
				}},
				{AuthUserAdd: &pb.AuthUserAddRequest{Name: "app"}},
				{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "app", Role: "app"}},
				{AuthEnable: &pb.AuthEnableRequest{}},
				{Header: &pb.RequestHeader{Username: "app", AuthRevision: 7}, Txn: &pb.TxnRequest{Success: c.ops}},
			} {
				f.request(r)
			}
			require.True(t, f.inspect().MayBeStricter)
			keys, err := f.replay()
			require.ErrorIs(t, err, c.err)
			require.Equal(t, c.keys, keys)
		})
	}
}

func TestLockExcludesEtcd(t *testing.T) {
	f := newFixture(t)
	_, err := etcddir.Acquire(f.Paths)
	require.ErrorIs(t, err, etcddir.ErrRunning, "the WAL is open")
	f.stop()

	lock, err := etcddir.Acquire(f.Paths)
	require.NoError(t, err)
	_, err = wal.Open(zap.NewNop(), f.path("wal"), &walpb.Snapshot{})
	require.ErrorContains(t, err, "already locked")
	_, err = bbolt.Open(f.path("snap/db"), 0o600, &bbolt.Options{Timeout: 1})
	require.ErrorContains(t, err, "timeout")
	lock.Release()

	db, err := bbolt.Open(f.path("snap/db"), 0o600, nil)
	require.NoError(t, err)
	defer db.Close()
	_, err = etcddir.Acquire(f.Paths)
	require.ErrorIs(t, err, etcddir.ErrRunning, "the database is open")
}
