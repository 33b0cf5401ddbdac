package storage

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
)

func TestErasingHistoryContinuesAfterClientDeadline(t *testing.T) {
	for failures, want := range map[int64]int64{0: 1, 2: 3, 1000: 1 + maxEraseRetries} {
		synctest.Test(t, func(t *testing.T) {
			var attempts atomic.Int64
			e := newEraser(func(ctx context.Context) error {
				if !timeutil.Sleep(ctx, time.Minute) || attempts.Add(1) <= failures {
					return errors.New("a member is down")
				}
				return nil
			}, zap.NewNop())
			defer e.close()
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			require.ErrorIs(t, e.start(ctx), errStillErasing)
			require.NoError(t, ctx.Err(), "the client must get the response before its deadline")
			timeutil.Sleep(t.Context(), 24*time.Hour)
			require.Equal(t, want, attempts.Load())
		})
	}
}

func TestErasingHistoryRetriesBriefFailuresAndReportsLastingOnes(t *testing.T) {
	split := errors.New("a split is in progress")
	for name, x := range map[string]struct {
		took     time.Duration
		obstacle error
		failures int64
		want     error
	}{
		"slow attempt":     {took: 50 * time.Minute},
		"brief obstacle":   {obstacle: split, failures: 3},
		"lasting obstacle": {obstacle: split, failures: 1000, want: split},
		"member down":      {obstacle: errUnavailable, failures: 1, want: errUnavailable},
	} {
		synctest.Test(t, func(t *testing.T) {
			var attempts atomic.Int64
			e := newEraser(func(ctx context.Context) error {
				timeutil.Sleep(ctx, x.took)
				if attempts.Add(1) <= x.failures {
					return x.obstacle
				}
				return nil
			}, zap.NewNop())
			defer e.close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			require.Equal(t, x.want, e.start(ctx), name)
			require.Equal(t, x.want == nil, attempts.Load() > x.failures, name)
		})
	}
}
