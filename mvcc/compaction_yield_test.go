package mvcc

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"
)

func TestCompactionYieldsOnlyIfNothingWaitsForIt(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*dbSlots)
		sleep  time.Duration
	}{
		"contended":     {func(*dbSlots) {}, yieldFactor * time.Millisecond},
		"long step":     {func(*dbSlots) { time.Sleep(time.Second) }, maxYield},
		"not contended": {func(d *dbSlots) { d.contended = func() bool { return false } }, 0},
		"no free slot":  {func(d *dbSlots) { d.acquire() }, 0},
		"hurried":       {func(d *dbSlots) { d.hurry() }, 0},
		"closing":       {(*dbSlots).Unregister, 0},
		"many layers": {func(d *dbSlots) {
			for range maxYieldLayers {
				d.flushed()
			}
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCompactionSlots(2)
				defer c.close()
				d := c.forDB()
				d.contended = func() bool { return true }
				d.Register(1, &fakeDB{allowed: 2, slots: d})
				require.True(t, d.acquire())
				d.Started()
				tt.change(d)
				time.Sleep(time.Millisecond)
				began := time.Now()
				d.MeasureCPU(pebble.CompactionGoroutinePrimary)
				d.MeasureCPU(pebble.CompactionGoroutinePrimary) // it has done no work since
				require.Equal(t, tt.sleep, time.Since(began))
			})
		})
	}
}
