package etcddir_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/adopt/etcddir"
)

// store adds a row to a bucket of the database.
func (f *fixture) store(bucket string, key, value []byte) {
	db, err := bbolt.Open(f.path("snap/db"), 0o600, &bbolt.Options{NoSync: true})
	require.NoError(f, err)
	require.NoError(f, db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists([]byte(bucket))
		require.NoError(f, err)
		return b.Put(key, value)
	}))
	require.NoError(f, db.Close())
}

// flush replays the log into the database, and returns the database's rows and leases.
func (f *fixture) flush() (rows []string, leases []etcdfile.Lease) {
	file := filepath.Join(f.TempDir(), "snapshot")
	_, err := etcddir.Replay(f.Context(), f.Paths, file, nil)
	require.NoError(f, err)
	require.NoError(f, os.Rename(file, f.path("snap/db")))
	f.database("db", f.next-1)
	r, err := etcdfile.Open(f.path("snap/db"))
	require.NoError(f, err)
	return f.read(r)
}

// replayAlone is like flush for a cluster without other members, but leaves the log unapplied.
func (f *fixture) replayAlone() (rows []string, leases []etcdfile.Lease) {
	db, err := bbolt.Open(f.path("snap/db"), 0o600, &bbolt.Options{NoSync: true})
	require.NoError(f, err)
	require.NoError(f, db.Update(func(tx *bbolt.Tx) error {
		members := tx.Bucket([]byte("members"))
		return errors.Join(members.Delete([]byte("2")), members.Delete([]byte("3")))
	}))
	require.NoError(f, db.Close())
	file := filepath.Join(f.TempDir(), "extract")
	done, err := etcddir.Replay(f.Context(), f.Paths, file, nil)
	require.NoError(f, err)
	f.store("members", []byte("2"), f.member(2, false))
	f.store("members", []byte("3"), f.member(3, false))
	r, err := etcdfile.OpenExtract(file, f.Database(done.Base))
	require.NoError(f, err)
	return f.read(r)
}

// read returns the rows and leases of a reader, and closes it.
func (f *fixture) read(r *etcdfile.Reader) (rows []string, leases []etcdfile.Lease) {
	defer r.Close()
	require.NoError(f, r.Rows(f.Context(), func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		rows = append(rows, fmt.Sprint(rev, *kv))
		return nil
	}))
	require.NoError(f, r.Leases(f.Context(), func(l etcdfile.Lease) error {
		leases = append(leases, l)
		return nil
	}))
	return rows, leases
}

func TestReplayKeepsARenewal(t *testing.T) {
	f := newFixture(t)
	f.request(&pb.InternalRaftRequest{LeaseGrant: &pb.LeaseGrantRequest{ID: 7, TTL: 600}})
	for _, remaining := range []int64{8, 0} {
		f.request(&pb.InternalRaftRequest{LeaseCheckpoint: &pb.LeaseCheckpointRequest{Checkpoints: []*pb.LeaseCheckpoint{{ID: 7, Remaining_TTL: remaining}}}})
		_, leases := f.flush()
		require.Equal(t, []etcdfile.Lease{{ID: 7, TTL: 600, Remaining: remaining}}, leases)
	}
}

func randomRequest(random *rand.Rand) *pb.InternalRaftRequest {
	key := func() []byte { return []byte{'a' + byte(random.IntN(26))} }
	span := func() (key, end []byte) {
		first := 'a' + byte(random.IntN(26))
		return []byte{first}, [][]byte{nil, {first + 3}, {first + 3}, {0}}[random.IntN(4)]
	}
	put, remove, lease := &pb.PutRequest{Key: key(), Value: key(), Lease: random.Int64N(3)}, &pb.DeleteRangeRequest{}, 1+random.Int64N(2)
	remove.Key, remove.RangeEnd = span()
	switch random.IntN(20) {
	case 0:
		return &pb.InternalRaftRequest{DeleteRange: remove}
	case 1:
		return &pb.InternalRaftRequest{LeaseRevoke: &pb.LeaseRevokeRequest{ID: lease}}
	case 2, 3, 4:
		return &pb.InternalRaftRequest{LeaseGrant: &pb.LeaseGrantRequest{ID: lease, TTL: 60}}
	case 5:
		return &pb.InternalRaftRequest{Compaction: &pb.CompactionRequest{Revision: random.Int64N(100)}}
	case 6, 7, 8:
		compare := &pb.Compare{Target: pb.Compare_VERSION, Result: pb.Compare_LESS, TargetUnion: &pb.Compare_Version{Version: 2}}
		compare.Key, compare.RangeEnd = span()
		inner := &pb.TxnRequest{
			Compare: []*pb.Compare{compare},
			Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}},
			Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key()}}}},
		}
		return &pb.InternalRaftRequest{Txn: &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}}}}}
	}
	return &pb.InternalRaftRequest{Put: put}
}

// A replay into an empty database has all keys in its index. A replay of a few entries has only
// their scope.
func TestReplayInSmallStepsEqualsOneReplay(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	whole, steps := newFixture(t), newFixture(t)
	for i := range 200 {
		r := randomRequest(random)
		whole.request(r)
		steps.request(r)
		if i >= 60 && i%5 == 0 {
			steps.flush()
		}
	}
	wantRows, wantLeases := whole.flush()
	rows, leases := steps.flush()
	require.Greater(t, len(wantRows), 100)
	require.Equal(t, wantRows, rows)
	require.Equal(t, wantLeases, leases)
}

func TestReplayOnAnExtractEqualsReplayOnACopy(t *testing.T) {
	random, f := rand.New(rand.NewPCG(3, 4)), newFixture(t)
	for step := range 24 {
		for range step % 4 * random.IntN(8) {
			f.request(randomRequest(random))
		}
		rows, leases := f.replayAlone()
		wantRows, wantLeases := f.flush()
		require.Equal(t, wantRows, rows, "step %d", step)
		require.Equal(t, wantLeases, leases, "step %d", step)
	}
}

func TestContentThatCannotBeBuiltIsAnObstacle(t *testing.T) {
	for want, build := range map[string]func(*fixture){
		`name of user "caf\xe9"`: func(f *fixture) {
			f.store("authUsers", []byte("caf\xe9"), f.encode(&authpb.User{Name: []byte("caf\xe9")}))
		},
		`name of role "caf\xe9"`: func(f *fixture) {
			f.store("authRoles", []byte("caf\xe9"), f.encode(&authpb.Role{Name: []byte("caf\xe9")}))
		},
		"without a root user": func(f *fixture) { f.store("auth", []byte("authEnabled"), []byte{1}) },
		`puts key "k" twice`: func(f *fixture) {
			for sub := range int64(2) {
				f.store("key", etcdfile.AppendRevision(nil, etcdfile.Revision{Main: 2, Sub: sub}),
					etcdfile.AppendKeyValue(nil, &etcdfile.KeyValue{Key: []byte("k"), Create: 2, Mod: 2, Version: 1 + sub}))
			}
		},
	} {
		f := newFixture(t)
		build(f)
		require.ErrorContains(t, f.inspect().Err(), want)
		require.NoError(t, etcddir.Verify(t.Context(), f.Paths), "etcd can start")
	}
}
