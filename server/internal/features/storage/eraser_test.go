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

	"github.com/kvd-io/kvd/internal/pause"
)

func TestErasingOutlivesTheClient(t *testing.T) {
	for failures, want := range map[int64]int64{0: 1, 2: 3, 1000: 1 + maxEraseRetries} {
		synctest.Test(t, func(t *testing.T) {
			var attempts atomic.Int64
			e := newEraser(func(ctx context.Context) error {
				if !pause.For(ctx, time.Minute) || attempts.Add(1) <= failures {
					return errors.New("a member is down")
				}
				return nil
			}, zap.NewNop())
			defer e.close()
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			e.start(ctx)
			require.NoError(t, ctx.Err(), "the client must get a response in time")
			pause.For(t.Context(), 24*time.Hour)
			require.Equal(t, want, attempts.Load())
		})
	}
}
