package archiver

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// After a pause, a log file is due before the cluster has recorded the time of its revisions.
func TestLogFileWaitsForTheTimestampsOfItsRevisions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(*Archiver) {
			time.Sleep(10 * time.Second)
			written := time.Now()
			f.change(func() { f.revision++ })
			time.Sleep(fileAfter + 2*time.Second)
			f.change(func() { f.pointsInTime = append(f.pointsInTime, archive.PointInTime{Revision: 2, Time: written}) })
			time.Sleep(10 * time.Second)

			revision, err := catalogs(t, s)[0].At(t.Context(), archive.Place{Store: s}, written.Add(time.Second))
			require.NoError(t, err)
			require.EqualValues(t, 2, revision)
		})
	})
}

// While a shard lacks quorum, the watch of all keys delivers nothing, but the storage works.
func TestLagKeepsGrowingWhileTheWatchIsStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		var stalled atomic.Bool
		start := func() (*Archiver, context.CancelFunc) {
			cfg := f.config(s)
			cfg.Watch = func(ctx context.Context, from int64, fn func([]*mvccpb.Event, int64) error) error {
				return f.watch(ctx, from, func(events []*mvccpb.Event, upto int64) error {
					for stalled.Load() {
						if !timeutil.Sleep(ctx, time.Second) {
							return ctx.Err()
						}
					}
					return fn(events, upto)
				})
			}
			ctx, cancel := context.WithCancel(t.Context())
			a := New(cfg)
			go a.Run(ctx)
			return a, cancel
		}
		a, stop := start()
		time.Sleep(10 * time.Second)
		stalled.Store(true)
		f.write(5)
		written := time.Now()
		requireLag := func() {
			for range 10 {
				time.Sleep(25 * time.Second)
				require.InDelta(t, time.Since(written).Seconds(), a.Describe().BehindSeconds, 2)
			}
			require.Contains(t, a.Describe().Error, "cannot read revision 2")
			require.Greater(t, time.Since(time.UnixMilli(a.Describe().StoredMs)), 3*time.Minute)
		}
		requireLag()
		stop()
		a, stop = start()
		defer stop()
		requireLag()
		_, err := catalogs(t, s)[0].At(t.Context(), archive.Place{Store: s}, written.Add(time.Minute))
		require.ErrorContains(t, err, "the backup ends at")

		stalled.Store(false)
		time.Sleep(10 * time.Second)
		r := a.Describe()
		require.EqualValues(t, 6, r.Revision)
		require.Zero(t, r.BehindSeconds)
		require.Empty(t, r.Error)
	})
}
