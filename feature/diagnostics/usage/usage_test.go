package usage

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// Other members can request a report while this member still builds its API server. This test
// relies on the race detector.
func TestReportsMayRunConcurrentlyWithCount(t *testing.T) {
	r := New(Config{})
	var wg sync.WaitGroup
	wg.Go(func() { r.Count([][2]*timeutil.Histogram{}) })
	require.Zero(t, r.Work().Requests)
	wg.Wait()
}
