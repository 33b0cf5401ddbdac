package archiver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// billed counts the requests that a bucket charges most for.
type billed struct {
	store.Store
	requests *atomic.Int64
}

func (b billed) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	b.requests.Add(1)
	return b.Store.Put(ctx, name, content, size)
}

func (b billed) List(ctx context.Context, prefix string, fn func(store.File) error) error {
	b.requests.Add(1)
	return b.Store.List(ctx, prefix, fn)
}

func (b billed) Clean(context.Context, time.Time) error {
	b.requests.Add(1)
	return nil
}

// idleTenants is a member with tenants in a host cluster's backup in a bucket.
type idleTenants struct {
	t                *testing.T
	root             *storetest.Memory
	host             *world
	tenants          []*world
	archivers        []*Archiver
	own, shared      atomic.Int64
	hostTimelines    atomic.Uint32
	sharedFileDenied atomic.Bool
}

// deniable is a store.Store whose Put can be made to fail.
type deniable struct {
	store.Store
	denied *atomic.Bool
}

func (d deniable) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	if d.denied.Load() {
		return errors.New("access denied")
	}
	return d.Store.Put(ctx, name, content, size)
}

func idleDir(i int) string { return fmt.Sprintf("kvd-tenants/t%d-0000000000000001", i) }

func startIdleTenants(t *testing.T, count int) *idleTenants {
	m := &idleTenants{t: t, root: &storetest.Memory{}}
	m.host = newWorld(t.TempDir(), m.root, 5)
	m.host.noted.Id = 9
	sharer := archive.NewHeartbeatSharer(func(_ context.Context, where backuptarget.Target) (store.Store, error) {
		require.Equal(t, "s3://bucket", where.String())
		return billed{deniable{m.root, &m.sharedFileDenied}, &m.shared}, nil
	}, func() time.Duration { return 5 * day }, zap.NewNop())
	go sharer.Run(t.Context())
	for i := range count {
		w := newWorld(t.TempDir(), m.root, 5)
		w.host, w.settings = m.host, &kvdpb.ClusterSettings{}
		w.included = &kvdpb.ClusterSettings{BackupTarget: new("s3://bucket/" + idleDir(i)), BackupFormat: uncompressed}
		w.incarnation.Store(1)
		cfg := w.config(1)
		cfg.Open = func(_ context.Context, where backuptarget.Target) (store.Store, error) {
			return billed{below{m.root, where.Prefix + "/"}, &m.own}, nil
		}
		cfg.Included.Share, cfg.Included.HostTimelines = sharer.Share, m.hostTimelines.Load
		a := New(cfg)
		go a.Run(t.Context())
		m.tenants, m.archivers = append(m.tenants, w), append(m.archivers, a)
		time.Sleep(7 * time.Second)
	}
	time.Sleep(2 * time.Minute)
	return m
}

// requireCurrent checks that a reader can restore the time 75 seconds ago, and that the status says
// so.
func (m *idleTenants) requireCurrent() {
	t, at := m.t, time.Now().Add(-75*time.Second)
	t.Helper()
	shared, err := archive.ReadSharedHeartbeats(t.Context(), m.root, 9)
	require.NoError(t, err)
	for i, w := range m.tenants {
		own := below{m.root, idleDir(i) + "/"}
		lines := catalogs(t, own)
		place := archive.Place{Store: shared.Extend(t.Context(), idleDir(i), lines, own, "")}
		wanted, err := archive.Resolve(t.Context(), place, lines, archive.Point{Time: at})
		require.NoError(t, err)
		require.Equal(t, w.now().revision, wanted.Revision)
		_, err = archive.Verify(t.Context(), place, lines[0], t.TempDir())
		require.NoError(t, err)
		require.Greater(t, m.archivers[i].Describe().Windows[0].ToMs, at.UnixMilli())
	}
}

func TestIdleTenantsShareTheirHeartbeatsAndStayRestorable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startIdleTenants(t, 3)
		m.own.Store(0)
		m.shared.Store(0)
		for range 7 {
			time.Sleep(10*time.Minute + 9*time.Second)
			m.requireCurrent()
		}
		require.LessOrEqual(t, m.own.Load(), int64(3*6), "each tenant in its first 70 minutes")
		require.LessOrEqual(t, m.shared.Load(), int64(72), "one request per minute for all")

		w := m.tenants[0]
		w.change(func(s *state) { w.write(s, "k", "v", 0) })
		time.Sleep(10 * time.Second)
		require.EqualValues(t, 2, catalogs(t, below{m.root, idleDir(0) + "/"})[0].Newest())
		time.Sleep(5 * time.Minute)
		m.requireCurrent()
	})
}

func TestIdleTenantStoresItsOwnHeartbeatsIfTheSharedFileFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startIdleTenants(t, 1)
		m.sharedFileDenied.Store(true)
		time.Sleep(5 * time.Minute)
		m.requireCurrent()

		m.sharedFileDenied.Store(false)
		time.Sleep(3 * time.Minute)
		m.own.Store(0)
		time.Sleep(5 * time.Minute)
		require.Zero(t, m.own.Load())
		m.requireCurrent()
	})
}

func TestIdleTenantChecksForCopiesWhenItsHostClusterChangesTimeline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startIdleTenants(t, 1)
		twin := archive.TimelineWriter{Incarnation: 1, StartedMs: time.Now().UnixMilli()}
		name := idleDir(0) + "/" + archive.Timeline{Cluster: 9}.Prefix() + twin.Name()
		require.NoError(t, m.root.Put(t.Context(), name, strings.NewReader(""), 0))
		m.hostTimelines.Add(1)
		time.Sleep(70 * time.Second)
		require.Equal(t, archive.Timeline{Cluster: 9, Number: 1}.String(), m.archivers[0].Describe().Line)
	})
}
