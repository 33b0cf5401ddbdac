package placement

import (
	"math"
	"math/rand/v2"

	"github.com/kvd-io/kvd/version"
)

// newIncarnation returns a random incarnation ID for a cluster at the given level, or 0 if that
// level has no such IDs.
func newIncarnation(level version.Level) uint64 {
	if level < version.Level7 {
		return 0
	}
	return 1 + rand.Uint64N(math.MaxUint64)
}
