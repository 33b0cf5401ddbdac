package pods

//lint:file-ignore SA1019 kvd compresses with S2

import (
	"testing"

	"github.com/klauspost/compress/s2"
	"github.com/stretchr/testify/require"
)

func TestPodsPassThroughEveryPhaseAndTheirNumberLevelsOff(t *testing.T) {
	next := map[int]Phase{}
	for w := range Writes(1000) {
		if w.Pod == 5000 {
			break
		}
		require.Equal(t, next[w.Pod], w.Phase, "pod %d", w.Pod)
		next[w.Pod]++
		if w.Phase == Deleted {
			delete(next, w.Pod)
		}
	}
	require.Len(t, next, 1000+lag[Ready]+lag[Deleted])
}

// The published disk figures depend on these properties.
func TestPodsKeepTheirSizeAndCompressibility(t *testing.T) {
	var all []byte
	var count, singly int
	for w := range Writes(0) {
		if w.Pod == 2000 {
			break
		}
		_, value := w.Encode(nil)
		all, count, singly = append(all, value...), count+1, singly+len(s2.Encode(nil, value))
	}
	require.InDelta(t, 12_000, len(all)/count, 1000)
	require.InDelta(t, 0.45, float64(singly)/float64(len(all)), 0.02)
	require.InDelta(t, 0.18, float64(len(s2.Encode(nil, all[len(all)-1e6:])))/1e6, 0.02)
}
