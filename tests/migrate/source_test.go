package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
)

// writer sends puts, transactions and deletes in the background until stop is called. stop returns
// the number of successful writes. A write that failed may still have been applied.
func writer(ctx context.Context, client *clientv3.Client, name string) (stop func() int) {
	writing, cancel := context.WithCancel(ctx)
	done := make(chan int)
	go func() {
		written := 0
		defer func() { done <- written }()
		// Stopping does not cancel the last write, because a canceled write could still apply
		// later.
		for i := 0; writing.Err() == nil; i++ {
			key := fmt.Sprintf("%s/%03d", name, i%200)
			value := strings.Repeat("v", i%300)
			attempt, end := context.WithTimeout(ctx, 2*time.Second)
			var err error
			switch i % 5 {
			case 0, 1, 2:
				_, err = client.Put(attempt, key, value)
			case 3:
				_, err = client.Txn(attempt).Then(clientv3.OpPut(key, value),
					clientv3.OpPut(name+"/last", fmt.Sprint(i)), clientv3.OpDelete(name+"/05", clientv3.WithPrefix())).Commit()
			default:
				_, err = client.Delete(attempt, key)
			}
			end()
			if err == nil {
				written++
			}
		}
	}()
	return func() int { cancel(); return <-done }
}

// events returns the events between two revisions, as a stock watch delivers them.
func events(ctx context.Context, t *testing.T, client *clientv3.Client, from, to int64) (all []*mvccpb.Event) {
	t.Helper()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for resp := range client.Watch(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(from)) {
		require.NoError(t, resp.Err())
		for _, event := range resp.Events {
			if event.Kv.ModRevision > to {
				return all
			}
			all = append(all, (*mvccpb.Event)(event))
		}
		if len(all) > 0 && all[len(all)-1].Kv.ModRevision == to {
			return all
		}
	}
	t.Fatal("the watch ended early")
	return nil
}

// follower records the changes that Follow delivers.
type follower struct {
	mu      sync.Mutex
	events  []*mvccpb.Event
	parts   int
	reached atomic.Int64
	ended   chan error
}

func follow(ctx context.Context, src *source.Source, after int64) *follower {
	f := &follower{ended: make(chan error, 1)}
	go func() {
		f.ended <- src.Follow(ctx, after, func(_ context.Context, batch *source.Batch) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			for _, revision := range batch.Revisions {
				for _, event := range revision.Events {
					if event.Kv.ModRevision != revision.Number {
						return fmt.Errorf("an event of revision %d in revision %d", event.Kv.ModRevision, revision.Number)
					}
				}
				f.events = append(f.events, revision.Events...)
				if !revision.Ends {
					f.parts++
				}
			}
			f.reached.Store(batch.Reached)
			return nil
		})
	}()
	return f
}

// A backlog of several thousand revisions makes Follow use several watches.
func TestSourceReaderCatchesUpWithABacklog(t *testing.T) {
	t.Parallel()
	for name, binary := range map[string]string{"etcd": binaries.etcd, "kvd": binaries.kvd} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			client := connect(t, start(ctx, t, cluster.Options{Binary: binary, Members: 1}).Endpoints()...)
			require.NoError(t, load.Each(ctx, 5500, 100, func(ctx context.Context, i int) error {
				_, err := client.Put(ctx, fmt.Sprint("key/", i%300), "v")
				return err
			}))
			f := follow(ctx, source.Open(source.Config{Client: client}), 1)
			awaitNewPut := func() int64 {
				revision := must(client.Put(ctx, "last", "v")).Header.Revision
				require.Eventually(t, func() bool { return f.reached.Load() >= revision }, time.Minute, 10*time.Millisecond)
				return revision
			}
			awaitNewPut()
			want := events(ctx, t, client, 2, awaitNewPut())
			f.mu.Lock()
			defer f.mu.Unlock()
			require.True(t, slices.EqualFunc(want, f.events, func(a, b *mvccpb.Event) bool { return proto.Equal(a, b) }),
				"got %d events, want %d", len(f.events), len(want))
		})
	}
}

// A Source reads a cluster under write load while a member is killed and links fail. Its results
// must match those of a stock client.
func TestSourceReaderGetsAllKeysAndEventsDespiteFaults(t *testing.T) {
	t.Parallel()
	for name, binary := range map[string]string{"etcd": binaries.etcd, "kvd": binaries.kvd} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			c := start(ctx, t, cluster.Options{Binary: binary, Members: 3})
			writes := connect(t, c.Endpoints()...)
			var links []*link
			var through []string
			for _, endpoint := range c.Endpoints() {
				links = append(links, newLink(t, endpoint))
				through = append(through, links[len(links)-1].URL)
			}
			// These keys are later deleted in one large revision.
			long := strings.Repeat("x", 200)
			for i := 0; i < 12_000; i += 100 {
				var ops []clientv3.Op
				for j := i; j < i+100; j++ {
					ops = append(ops, clientv3.OpPut(fmt.Sprintf("many/%s/%06d", long, j), "1"))
				}
				_, err := writes.Txn(ctx).Then(ops...).Commit()
				require.NoError(t, err)
			}
			stop := writer(ctx, writes, "steady")

			src := source.Open(source.Config{Client: connect(t, through...)})
			state, err := src.State(ctx)
			require.NoError(t, err)
			require.GreaterOrEqual(t, state.Keys, int64(12_000))
			f := follow(ctx, src, state.Revision)
			var copied []*mvccpb.KeyValue
			require.NoError(t, src.Keys(ctx, state.Revision, nil, func(page []*mvccpb.KeyValue) error {
				copied = append(copied, page...)
				links[len(copied)%3].Cut()
				links[len(copied)%3].Mend()
				return nil
			}))
			// One member is killed, and one of the other two is unreachable.
			lost := c.Members[0]
			require.NoError(t, lost.Kill())
			links[1].Cut()
			before := f.reached.Load()
			waitFor(ctx, t, "the source is followed while a member is down", func() bool { return f.reached.Load() > before })
			links[1].Mend()
			require.NoError(t, lost.Start())
			links[2].Cut()
			before = f.reached.Load()
			waitFor(ctx, t, "the source is followed by another line", func() bool { return f.reached.Load() > before })
			links[2].Mend()
			awaitMembers(ctx, t, c)
			_, err = writes.Delete(ctx, "many/", clientv3.WithPrefix())
			require.NoError(t, err)
			require.Positive(t, stop())

			last, err := src.State(ctx)
			require.NoError(t, err)
			waitFor(ctx, t, "all is handed over", func() bool { return f.reached.Load() >= last.Revision })
			want := events(ctx, t, writes, 2, last.Revision)
			f.mu.Lock()
			defer f.mu.Unlock()
			t.Logf("%d keys at revision %d, then %d events up to %d, %d parts", len(copied), state.Revision, len(f.events), last.Revision, f.parts)
			behind := 0
			for want[behind].Kv.ModRevision <= state.Revision {
				behind++
			}
			requireSameEvents(t, want[behind:], f.events)

			require.Len(t, copied, int(state.Keys))
			at, err := writes.Get(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(state.Revision))
			require.NoError(t, err)
			for i, kv := range at.Kvs {
				require.True(t, proto.Equal(kv, copied[i]), "%v is copied as %v", kv, copied[i])
			}

			// Both reads and watches report compacted history.
			_, err = writes.Compact(ctx, last.Revision)
			require.NoError(t, err)
			awaitMembers(ctx, t, c)
			var compacted *source.CompactedError
			require.ErrorAs(t, src.Keys(ctx, state.Revision, nil, func([]*mvccpb.KeyValue) error { return nil }), &compacted)
			require.ErrorAs(t, src.Follow(ctx, state.Revision, func(context.Context, *source.Batch) error { return nil }), &compacted)
			require.Equal(t, state.Revision+1, compacted.Needed)
		})
	}
}

func requireSameEvents(t *testing.T, want, got []*mvccpb.Event) {
	t.Helper()
	for i := range min(len(want), len(got)) {
		if !proto.Equal(want[i], got[i]) {
			t.Fatalf("event %d is %v instead of %v", i, got[i], want[i])
		}
	}
	if len(got) != len(want) {
		longer := [][]*mvccpb.Event{want, got}[min(max(len(got)-len(want), 0), 1)]
		t.Fatalf("%d events instead of %d; the next one is %v", len(got), len(want), longer[min(len(got), len(want))])
	}
}

// A Source reads leases, users and roles, and follows their changes.
func TestSourceReaderReadsLeasesAndFollowsUserChanges(t *testing.T) {
	t.Parallel()
	for name, binary := range map[string]string{"etcd": binaries.etcd, "kvd": binaries.kvd} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			c := start(ctx, t, cluster.Options{Binary: binary})
			client := connect(t, c.Endpoints()...)
			src := source.Open(source.Config{Client: client})

			first, err := client.Grant(ctx, 600)
			require.NoError(t, err)
			second, err := client.Grant(ctx, 300)
			require.NoError(t, err)
			_, err = client.Revoke(ctx, second.ID)
			require.NoError(t, err)
			left, err := src.Leases(ctx)
			require.NoError(t, err)
			require.Len(t, left, 1)
			require.EqualValues(t, first.ID, left[0].ID)
			require.Equal(t, 600*time.Second, left[0].Granted)
			require.InDelta(t, 600, left[0].Left.Seconds(), 60)

			version, err := src.AuthVersion(ctx)
			require.NoError(t, err)
			none, err := src.Auth(ctx, t.TempDir())
			require.NoError(t, err)
			require.Empty(t, none.Users)
			states := make(chan *etcdfile.Auth)
			ending, seen := errors.New("enough"), make(chan error, 1)
			followCtx, stop := context.WithCancelCause(ctx)
			go func() {
				seen <- src.FollowAuth(followCtx, 20*time.Millisecond, version, t.TempDir(), func(auth *etcdfile.Auth) error {
					select {
					case states <- auth:
						return nil
					case <-followCtx.Done():
						return context.Cause(followCtx)
					}
				})
			}()
			_, err = client.RoleAdd(ctx, "reader")
			require.NoError(t, err)
			require.Equal(t, "reader", string((<-states).Roles[0].Name))
			_, err = client.UserAdd(ctx, "alice", "secret")
			require.NoError(t, err)
			state := <-states
			require.Len(t, state.Users, 1)
			require.Equal(t, "alice", string(state.Users[0].Name))
			require.NotEmpty(t, state.Users[0].Password, "the hash of the password comes along")
			stop(ending)
			require.ErrorIs(t, <-seen, ending)

			other := source.Open(source.Config{Client: client, ClusterID: 7})
			var stranger *source.OtherClusterError
			_, err = other.State(ctx)
			require.ErrorAs(t, err, &stranger)
		})
	}
}
