package history

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/feature/history/undotest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// planAndWrite plans and writes an undo. It returns the plan and the final progress report, which
// lists all skipped keys.
func planAndWrite(t *testing.T, m *undotest.Store, req Request) (*kvdpb.UndoPlan, *kvdpb.UndoProgress) {
	t.Helper()
	plan, err := Look(t.Context(), m, req)
	require.NoError(t, err)
	req.Until = plan.Until
	return plan, write(t, m, req)
}

func write(t *testing.T, m *undotest.Store, req Request) *kvdpb.UndoProgress {
	t.Helper()
	var left []*kvdpb.UndoDifference
	var last *kvdpb.UndoProgress
	require.NoError(t, Write(t.Context(), m, req, func(p *kvdpb.UndoProgress) error {
		left = append(left, p.Left...)
		last = p
		return nil
	}))
	require.True(t, last.Done)
	last.Left = left
	return last
}

// TestUndoOfRandomHistoriesRestoresRecordedState undoes random histories, with concurrent writers
// and lost responses, and compares the result with the recorded states. It then reverses the undo.
func TestUndoOfRandomHistoriesRestoresRecordedState(t *testing.T) {
	for seed := range uint64(150) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 1))
			m := undotest.New()
			key := func() string { return fmt.Sprintf("%c/%02d", 'a'+r.IntN(3), r.IntN(20)) }
			write1 := func() string {
				k := key()
				if r.IntN(3) == 0 {
					m.Delete(k)
				} else {
					m.Put(k, fmt.Sprint(r.IntN(4)), 0)
				}
				return k
			}
			for range 150 {
				write1()
			}
			to := 1 + r.Int64N(m.Newest())
			before := m.Newest()
			req := Request{Prefix: []byte([]string{"", "a/", "b", "b/1"}[r.IntN(4)]), To: to}
			plan, err := Look(t.Context(), m, req)
			require.NoError(t, err)
			require.Equal(t, before, plan.Until)

			// Other clients write between planning and writing, and before each attempt.
			meanwhile := map[string]int64{}
			other := func() { meanwhile[write1()] = m.Newest() }
			for range r.IntN(5) {
				other()
			}
			disturbed := r.IntN(3)
			m.Before = func() error {
				if disturbed > 0 {
					disturbed--
					other()
				}
				return nil
			}
			lost := r.IntN(2)
			m.After = func() error {
				if lost--; lost == 0 {
					return rpctypes.ErrGRPCTimeoutDueToLeaderFail
				}
				return nil
			}
			begun := m.Newest()
			req.Until = plan.Until
			done := write(t, m, req)

			was, is, then := m.At(before, ""), m.At(m.Newest(), ""), m.At(to, string(req.Prefix))
			for _, k := range slices.Sorted(maps.Keys(merge(was, is, then))) {
				if meanwhile[k] > 0 {
					continue // concurrent writes take precedence
				}
				if strings.HasPrefix(k, string(req.Prefix)) {
					require.Equal(t, then[k], is[k], k)
				} else {
					require.Equal(t, was[k], is[k], "%s is none of this undo's", k)
				}
			}
			for _, left := range done.Left {
				require.Positive(t, meanwhile[string(left.Key)], "%s was left, and nobody has changed it", left.Key)
			}
			require.Equal(t, done.Total, done.Written+int64(len(done.Left)))
			if done.First == 0 {
				return
			}
			require.Greater(t, done.First, begun)

			// Reversing the undo restores the state before it.
			m.Before, m.After = nil, nil
			planAndWrite(t, m, Request{Prefix: req.Prefix, To: done.First - 1, Until: done.Last})
			was, is = m.At(done.First-1, ""), m.At(m.Newest(), "")
			for k := range merge(was, is) {
				if meanwhile[k] < done.First {
					require.Equal(t, was[k], is[k], k)
				}
			}
		})
	}
}

// TestUndoRestoresStateFromBackup restores a state from a backup, whose revisions belong to another
// cluster.
func TestUndoRestoresStateFromBackup(t *testing.T) {
	for seed := range uint64(50) {
		r := rand.New(rand.NewPCG(seed, 2))
		past, m := undotest.New(), undotest.New()
		for _, store := range []*undotest.Store{past, m} {
			for range 30 {
				store.Put(fmt.Sprintf("a/%02d", r.IntN(20)), fmt.Sprint(r.IntN(3)), 0)
			}
		}
		m.Put("b", "stays", 0)
		at := 1 + r.Int64N(past.Newest())
		req := Request{Prefix: []byte("a/"), To: 1 << 40, Past: func(ctx context.Context) iter.Seq2[*mvccpb.KeyValue, error] {
			return past.Read(ctx, []byte("a/"), []byte("a0"), at)
		}}
		plan, done := planAndWrite(t, m, req)
		require.Equal(t, plan.Total.Back+plan.Total.Changed+plan.Total.Deleted, done.Written)
		require.Equal(t, past.At(at, ""), m.At(m.Newest(), "a/"))
		require.Equal(t, map[string]string{"b": "stays"}, m.At(m.Newest(), "b"))
	}
}

func merge(all ...map[string]string) map[string]string {
	keys := map[string]string{}
	for _, one := range all {
		maps.Copy(keys, one)
	}
	return keys
}

func TestOnlyLargeUndoIsSplitIntoSeveralRevisions(t *testing.T) {
	for _, test := range []struct {
		keys, bytes int
		parts       []int
	}{
		{wholeKeys, 10, []int{wholeKeys}},
		{wholeKeys + 1, 10, []int{1000, 1000, 1000, 1000, 1}},
		{20, 1 << 20, []int{7, 7, 6}},
	} {
		m := undotest.New()
		var puts []*pb.RequestOp
		var keys []string
		for i := range test.keys {
			keys = append(keys, fmt.Sprintf("%05d", i))
			put := &pb.PutRequest{Key: []byte(keys[i]), Value: make([]byte, test.bytes)}
			puts = append(puts, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		to := m.Change(puts...)
		m.Delete(keys...)
		plan, done := planAndWrite(t, m, Request{To: to})
		require.EqualValues(t, len(test.parts), plan.Revisions)
		require.EqualValues(t, test.keys, done.Written)
		var parts []int
		for revision := done.First; revision <= done.Last; revision++ {
			parts = append(parts, m.Writes[revision])
		}
		require.Equal(t, test.parts, parts)
	}
}

func TestUndoHonorsDeletedOnlyOptionAndSkipsKeysChangedLater(t *testing.T) {
	m := undotest.New()
	m.Put("a/changed", "1", 0)
	to := m.Put("a/deleted", "1", 0)
	m.Put("a/changed", "2", 0)
	m.Delete("a/deleted")
	until := m.Put("a/new", "2", 0)
	m.Put("a/new", "3", 0)

	plan, done := planAndWrite(t, m, Request{Prefix: []byte("a/"), To: to, DeletedOnly: true})
	require.EqualValues(t, 1, plan.Total.Back)
	require.EqualValues(t, 1, done.Written)
	require.Equal(t, map[string]string{"a/changed": "2", "a/deleted": "1", "a/new": "3"}, m.At(m.Newest(), ""))

	// A key that was written after Until is listed as skipped, and keeps its value.
	plan, done = planAndWrite(t, m, Request{Prefix: []byte("a/"), To: to, Until: until})
	require.EqualValues(t, 1, plan.Total.Changed)
	require.Len(t, plan.Left, 1)
	require.Equal(t, leftSince, plan.Left[0].Text)
	require.Equal(t, [][]byte{[]byte("a/new")}, plan.Left[0].Examples)
	require.Len(t, done.Left, 1)
	require.Equal(t, map[string]string{"a/changed": "1", "a/deleted": "1", "a/new": "3"}, m.At(m.Newest(), ""))

	for _, wrong := range []Request{{}, {To: -1}, {To: 5, Until: 4}} {
		_, err := Look(t.Context(), m, wrong)
		require.ErrorIs(t, err, ErrRevisions)
	}
	for _, wrong := range []Request{{To: 1, Until: 1000}, {To: 1000}} {
		_, err := Look(t.Context(), m, wrong)
		require.ErrorIs(t, err, rpctypes.ErrGRPCFutureRev)
	}
	require.ErrorIs(t, Write(t.Context(), m, Request{To: to}, nil), ErrRevisions)
}

func TestUndoSkipsKeysWithExpiredLeaseOrRestoresThemWithoutLease(t *testing.T) {
	m := undotest.New()
	m.Lives[1], m.Lives[2], m.Lives[3] = struct{}{}, struct{}{}, struct{}{}
	m.Put("ended", "v", 1)
	m.Put("lives", "v", 2)
	m.Put("renewed", "v", 1)
	to := m.Put("ends", "v", 3)
	m.Delete("ended", "lives", "ends")
	m.Put("renewed", "v", 2)
	delete(m.Lives, 1)

	plan, err := Look(t.Context(), m, Request{To: to})
	require.NoError(t, err)
	require.EqualValues(t, 2, plan.Total.Back)
	require.Len(t, plan.Left, 1)
	require.Equal(t, [][]byte{[]byte("ended")}, plan.Left[0].Examples)

	m.Before = func() error {
		delete(m.Lives, 3)
		return nil
	}
	done := write(t, m, Request{To: to, Until: plan.Until})
	require.EqualValues(t, 1, done.Written)
	require.Equal(t, "ends", string(done.Left[0].Key))
	require.Equal(t, map[string]string{"lives": "v", "renewed": "v"}, m.At(m.Newest(), ""))

	planAndWrite(t, m, Request{To: to, WithoutLease: true})
	now := m.States[m.Newest()]
	require.Equal(t, []int64{0, 0, 2, 2}, []int64{now["ended"].Lease, now["ends"].Lease, now["lives"].Lease, now["renewed"].Lease})
}

func TestUndoRestoresNoReleasedLockAndCanBeReversedForLeasedKeys(t *testing.T) {
	m := undotest.New()
	m.Lives[0x2a] = struct{}{}
	m.Put("lock/2a", "", 0x2a)
	to := m.Put("service", "v", 0x2a)
	deleted := m.Delete("lock/2a", "service")

	planAndWrite(t, m, Request{To: to})
	require.Equal(t, map[string]string{"service": "v"}, m.At(m.Newest(), ""))
	planAndWrite(t, m, Request{To: deleted, Until: m.Newest()})
	require.Empty(t, m.At(m.Newest(), ""))
	planAndWrite(t, m, Request{To: to, WithLeased: true})
	require.Len(t, m.At(m.Newest(), ""), 2)
}

// An interrupted undo keeps the batches that it has written, and a second undo completes the rest.
func TestInterruptedUndoCanBeCompleted(t *testing.T) {
	m := undotest.New()
	var puts []*pb.RequestOp
	var keys []string
	for i := range wholeKeys + 500 {
		keys = append(keys, fmt.Sprintf("%05d", i))
		puts = append(puts, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(keys[i])}}})
	}
	to := m.Change(puts...)
	until := m.Delete(keys...)
	parts := 0
	m.Before = func() error {
		if parts++; parts > 2 {
			return rpctypes.ErrGRPCNoSpace
		}
		return nil
	}
	var last *kvdpb.UndoProgress
	err := Write(t.Context(), m, Request{To: to, Until: until}, func(p *kvdpb.UndoProgress) error {
		last = p
		return nil
	})
	require.ErrorIs(t, err, rpctypes.ErrGRPCNoSpace)
	require.EqualValues(t, 2*partKeys, last.Written)
	require.False(t, last.Done)

	m.Before = nil
	plan, done := planAndWrite(t, m, Request{To: to})
	require.EqualValues(t, wholeKeys+500-2*partKeys, plan.Total.Back)
	require.Equal(t, plan.Total.Back, done.Written)
	require.Equal(t, m.At(to, ""), m.At(m.Newest(), ""))
}

func TestFailedUndoReportsAllThatItHasWritten(t *testing.T) {
	m := undotest.New()
	var keys []string
	for i := range 3 * etcdKeys {
		keys = append(keys, fmt.Sprint(i))
		m.Put(keys[i], "v", 0)
	}
	until := m.Delete(keys...)
	m.Before = func() error {
		if m.Newest() == until+2 {
			return rpctypes.ErrGRPCNoSpace
		}
		return nil
	}
	var last *kvdpb.UndoProgress
	require.ErrorIs(t, Write(t.Context(), m, Request{To: until - 1, Until: until, EtcdLimits: true}, func(p *kvdpb.UndoProgress) error {
		last = p
		return nil
	}), rpctypes.ErrGRPCNoSpace)
	require.Equal(t, []int64{2 * etcdKeys, until + 1, until + 2}, []int64{last.Written, last.First, last.Last})
}

// Without a record of writers, a reversal must still keep what other clients wrote during the undo.
func TestReversalWithoutWritersKeepsOtherWrites(t *testing.T) {
	m := undotest.New()
	m.Put("deleted", "1", 0)
	m.Put("taken", "1", 0)
	to := m.Put("toggled", "1", 0)
	m.Delete("deleted", "taken")
	m.Put("toggled", "2", 0)
	begun := m.Put("temporary", "1", 0)
	planAndWrite(t, m, Request{To: to, DeletedOnly: true})
	m.Put("toggled", "1", 0)
	m.Put("taken", "2", 0)
	m.Put("new", "1", 0)
	m.Delete("temporary")

	planAndWrite(t, m, Request{To: begun, Reverses: to, DeletedOnly: true})
	require.Equal(t, map[string]string{"toggled": "1", "taken": "2", "new": "1"}, m.At(m.Newest(), ""))
}
