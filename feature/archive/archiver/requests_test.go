package archiver

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A physical compaction calls AwaitStored. On any member, it must wait for both of a tenant's
// backups: the tenant's own, and its part of the host cluster's.
func TestTenantWaitsUntilRevisionIsInBothItsOwnAndTheHostBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := newMonth(t, 0)
		host.createTenant("a", true)
		m := host.tenants[0]
		for _, member := range []uint64{1, 2} {
			m.change(func(s *state) { m.write(s, "k", "1", 0) })
			began := time.Now()
			require.NoError(t, m.member(member).AwaitStored(t.Context(), m.now().revision))
			require.Less(t, time.Since(began), time.Second)
			require.Equal(t, m.now().revision, catalogs(t, m.storage)[0].Newest())
			require.Equal(t, m.now().revision, catalogs(t, below{m.root, "own/"})[0].Newest())
			for _, noted := range []*kvdpb.NoteBackup{&m.noted, &m.notedIncluded} {
				require.Equal(t, m.now().revision, m.note(noted, &kvdpb.NoteBackup{}).Stored, "the next compaction would not wait")
			}
		}
		m.root.Fail(errors.New("the storage is unavailable"))
		m.change(func(s *state) { m.write(s, "k", "2", 0) })
		require.ErrorContains(t, m.member(2).AwaitStored(t.Context(), m.now().revision), "failing")
	})
}

// A lease without keys is recorded in the backup when a member announces it. If the announcement is
// lost, restoring a time before the next periodic listing of leases gives a warning.
func TestBackupRecordsLeaseWithoutKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMonth(t, 0)
		time.Sleep(10 * time.Second) // offset from the periodic listings of leases
		m.change(func(s *state) { s.leases[1] = 60 })
		m.member(2).LeasesChanged()
		granted := m.now()
		time.Sleep(2 * time.Second)
		m.change(func(s *state) { delete(s.leases, 1) })
		m.member(2).LeasesChanged()
		time.Sleep(settled)
		m.requireRestores(catalogs(t, m.storage), archive.Point{Time: granted.since.Add(time.Second)}, granted)

		warnings := func(at time.Time) string {
			wanted, err := archive.Resolve(t.Context(), archive.Place{Store: m.storage}, catalogs(t, m.storage), archive.Point{Time: at})
			require.NoError(t, err)
			done, err := archive.Restore(t.Context(), archive.Restoring{Wanted: wanted, Output: filepath.Join(m.dir, "out.db")})
			require.NoError(t, err)
			return done.Warnings
		}
		require.Empty(t, warnings(granted.since.Add(-2*time.Second)))
		time.Sleep(10 * time.Second)
		m.change(func(s *state) { s.leases[2] = 60 })
		time.Sleep(settled)
		require.Contains(t, warnings(m.now().since.Add(2*time.Second)), "leases were granted or ended at an unknown time")
	})
}

// slowUploads is backup storage whose uploads take longer than flushTimeout, the time that a
// shutdown waits.
type slowUploads struct{ *storetest.Memory }

func (s slowUploads) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	time.Sleep(flushTimeout + time.Second)
	return s.Memory.Put(ctx, name, content, size)
}

func TestRequestedFlushWaitsForSlowUploads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		runWith(t, f.config(slowUploads{&storetest.Memory{}}), func(a *Archiver) {
			time.Sleep(time.Minute)
			f.write(1)
			require.True(t, a.respond(t.Context(), &kvdpb.ArchiverReportRequest{Flush: true}).Flushed)
		})
	})
}
