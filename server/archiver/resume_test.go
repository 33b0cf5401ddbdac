package archiver

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup/archive"
)

// Members that start together each store a base, and may all stop before they have stored a log.
func TestResumeConnectsAllBasesThatHaveHistory(t *testing.T) {
	c := &archive.Catalog{Bases: []archive.Base{{Revision: 11}, {Revision: 20}, {Revision: 31}}}
	for oldest, want := range map[int64]int64{0: 12, 12: 12, 13: 21, 32: 32} {
		w := &writer{from: 100}
		w.resumeAfter(c, oldest)
		require.Equal(t, want, w.from, "with history from revision %d", oldest)
	}
}
