package migrate

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
)

// replicator is a running replication to a standby.
type replicator struct {
	cancel context.CancelFunc
	ended  chan error
}

func open(t *testing.T, from, to *clientv3.Client) *migrateclient.Replicator {
	t.Helper()
	src := source.Open(source.Config{Client: from})
	run := migrateclient.New(migrateclient.Config{Source: src, Name: "the old one", Standby: to, Dir: t.TempDir(),
		OnTrouble: func(err error) { t.Logf("tried again: %v", err) }})
	return run
}

func carry(ctx context.Context, t *testing.T, from, to *clientv3.Client) *replicator {
	t.Helper()
	run := open(t, from, to)
	ctx, cancel := context.WithCancel(ctx)
	c := &replicator{cancel: cancel, ended: make(chan error, 1)}
	go func() { c.ended <- run.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		<-c.ended
	})
	return c
}

// end stops the replicator abruptly.
func (c *replicator) end() {
	c.cancel()
	c.ended <- <-c.ended
}

// reached returns a standby's revision, or 0 if it is copying or does not respond.
func reached(ctx context.Context, client *clientv3.Client) int64 {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	now, err := kvdpb.NewStandbyAdminClient(client.ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
	if err != nil || now.Copying {
		return 0
	}
	return now.Reached
}

func requireSameKeys(ctx context.Context, t *testing.T, from, to *clientv3.Client, revision int64) {
	t.Helper()
	ctx = reqctx.AcceptStale(ctx) // one of the clusters may have been replaced
	var shown [2][]string
	for i, client := range []*clientv3.Client{from, to} {
		resp, err := client.Get(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(revision))
		require.NoError(t, err)
		for _, kv := range resp.Kvs {
			shown[i] = append(shown[i], kv.String())
		}
	}
	require.Equal(t, shown[0], shown[1], "revision %d", revision)
}

func TestStandbyKeepsUpWithSourceAndTakesOverDespiteFaults(t *testing.T) {
	t.Parallel()
	t.Run("keeps up", keepsUp)
	t.Run("takes the source's place", takesPlace)
}

// takesPlace migrates a stock etcd under write load to kvd, while members and the replicator crash,
// links fail, and history that is still needed is compacted.
func takesPlace(t *testing.T) {
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd, Members: 3})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd, Members: 3})
	from, to := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...)
	var links []*link
	var through []string
	for _, endpoint := range old.Endpoints() {
		links = append(links, newLink(t, endpoint))
		through = append(through, links[len(links)-1].URL)
	}
	line := connect(t, through...)

	lease, err := from.Grant(ctx, 300)
	require.NoError(t, err)
	for i := range 50 {
		_, err := from.Put(ctx, fmt.Sprintf("leased/%02d", i), "v", clientv3.WithLease(lease.ID))
		require.NoError(t, err)
	}
	_, err = from.Revoke(ctx, must(from.Grant(ctx, 300)).ID)
	require.NoError(t, err)
	stop := writer(ctx, from, "steady")
	first := carry(ctx, t, line, to)
	waitFor(ctx, t, "the copy is whole", func() bool { return reached(ctx, to) > 1 })

	// Links and members fail, one at a time.
	for i := range 3 {
		links[i].Cut()
		require.NoError(t, fresh.Members[i].Kill())
		before := reached(ctx, to)
		waitFor(ctx, t, "the standby follows without a member", func() bool { return reached(ctx, to) > before+20 })
		links[i].Mend()
		require.NoError(t, fresh.Members[i].Start())
		require.NoError(t, fresh.Members[i].WaitReady(ctx))
	}
	require.NoError(t, old.Members[0].Kill())
	before := reached(ctx, to)
	waitFor(ctx, t, "the standby follows while the source lacks a member", func() bool { return reached(ctx, to) > before+20 })
	require.NoError(t, old.Members[0].Start())
	// The standby may only have caught up with earlier writes, while the source still elects a new
	// leader. etcd loses a write that it forwards to the old one.
	awaitMembers(ctx, t, old)

	// Stop the replicator, and compact the source's next revisions before starting a new
	// replicator. The source then has no delete events for the keys that were deleted in between.
	first.end()
	_, err = from.Put(ctx, "forgotten", "v")
	require.NoError(t, err)
	second := carry(ctx, t, line, to)
	waitFor(ctx, t, "the standby has a key that will be deleted", func() bool {
		resp, err := to.Get(ctx, "forgotten")
		return err == nil && resp.Count == 1
	})
	second.end()
	_, err = from.Delete(ctx, "forgotten")
	require.NoError(t, err)
	for range 3 {
		_, err = from.Put(ctx, "after", "v")
		require.NoError(t, err)
	}
	now, err := from.Get(ctx, "x")
	require.NoError(t, err)
	_, err = from.Compact(ctx, now.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	third := carry(ctx, t, line, to)
	waitFor(ctx, t, "the standby has made its copy good", func() bool { return reached(ctx, to) > now.Header.Revision })

	// Clients keep writing during the cutover.
	began := time.Now()
	var steps []migrateclient.Step
	turned, err := open(t, line, to).Switch(ctx,
		migrateclient.Turn{Client: from, MaxPause: 30 * time.Second, ClientsMoved: true, OnStep: func(s migrateclient.Step) { steps = append(steps, s) }})
	require.NoError(t, err)
	end := turned.Revision
	t.Logf("switched at revision %d in %v, with a pause of %v", end, time.Since(began).Round(time.Millisecond), turned.Pause.Round(time.Millisecond))
	require.Equal(t, []migrateclient.Step{
		migrateclient.Approaching, migrateclient.Comparing, migrateclient.Stopping, migrateclient.Finishing, migrateclient.Opening,
	}, steps)
	require.ErrorIs(t, <-third.ended, migrateclient.ErrTakenOver)
	third.ended <- nil
	require.Positive(t, stop())
	_, err = from.Put(ctx, "late", "v")
	require.ErrorIs(t, err, rpctypes.ErrCorrupt, "nobody writes there any more")
	last, err := from.Get(ctx, "x")
	require.NoError(t, err)
	require.Equal(t, end, last.Header.Revision)
	sides := [2]*source.Source{}
	for i, client := range []*clientv3.Client{from, to} {
		sides[i] = source.Open(source.Config{Client: client})
	}
	compared, err := migrateclient.Compare(ctx, sides[0], sides[1], 1, nil)
	require.NoError(t, err)
	require.Equal(t, last.Header.Revision, compared.First)
	require.Equal(t, compared.Total, compared.Keys)
	for revision := now.Header.Revision; revision <= end; revision += max((end-now.Header.Revision)/5, 1) {
		requireSameKeys(ctx, t, from, to, revision)
	}

	put, err := to.Put(ctx, "new", "v")
	require.NoError(t, err)
	require.Equal(t, end+1, put.Header.Revision)
	requireSameEvents(t, events(ctx, t, from, now.Header.Revision+1, end), events(ctx, t, to, now.Header.Revision+1, end))
	left, err := to.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	require.NoError(t, err)
	require.Len(t, left.Keys, 50)
	require.GreaterOrEqual(t, left.TTL, testutil.TTLLeft(lease.TTL, began), "the cutover restarts the lease")
	leases, err := to.Leases(ctx)
	require.NoError(t, err)
	require.Len(t, leases.Leases, 1)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// keepsUp reports how far the standby is behind a source that is written to steadily.
func keepsUp(t *testing.T) {
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	from, to := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...)
	_, err := from.Put(ctx, "a", "b")
	require.NoError(t, err)
	carry(ctx, t, from, to)
	waitFor(ctx, t, "the copy is whole", func() bool { return reached(ctx, to) > 1 })
	work := make(chan int)
	var writing sync.WaitGroup
	for range 100 {
		writing.Go(func() {
			for i := range work {
				if _, err := from.Put(ctx, fmt.Sprintf("key/%05d", i%20000), strings.Repeat("v", 100)); err != nil {
					t.Error(err)
				}
			}
		})
	}
	began, n := time.Now(), 0
	stop := make(chan struct{})
	var feeding sync.WaitGroup
	feeding.Go(func() {
		defer close(work)
		pace := time.NewTicker(time.Millisecond)
		defer pace.Stop()
		for {
			select {
			case <-pace.C:
			case <-stop:
				return
			}
			for ; n < int(time.Since(began)*writesPerSecond/time.Second); n++ {
				select {
				case work <- n:
				case <-stop:
					return
				}
			}
		}
	})
	var behind []time.Duration
	looks := time.NewTicker(300 * time.Millisecond)
	defer looks.Stop()
	for range 10 {
		<-looks.C
		resp, err := from.Get(ctx, "a")
		require.NoError(t, err)
		asked := time.Now()
		waitFor(ctx, t, "the standby follows", func() bool { return reached(ctx, to) >= resp.Header.Revision })
		behind = append(behind, time.Since(asked))
	}
	close(stop)
	feeding.Wait()
	writing.Wait()
	slices.Sort(behind)
	t.Logf("%.0f writes a second; behind by %v, at most by %v", float64(n)/time.Since(began).Seconds(), behind[len(behind)/2], behind[len(behind)-1])
	require.Less(t, behind[len(behind)/2], 2*time.Second)
}

// writesPerSecond limits the source's write rate in keepsUp.
const writesPerSecond = 5000
