package archiver

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/internal/timeutil"
)

func TestCompactionOfAnIdleClusterIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(*Archiver) {
			requireCompaction := func(restored, want int64) {
				t.Helper()
				timeutil.Sleep(t.Context(), 10*time.Second)
				w := archive.Wanted{From: archive.Place{Store: s}, Catalog: catalogs(t, s)[0], Revision: restored}
				got, known := w.SourceCompaction(t.Context())
				require.True(t, known)
				require.Equal(t, want, got)
			}
			requireCompaction(1, 1)
			f.write(9)
			requireCompaction(10, 1)
			f.change(func() { f.compacted = 7 })
			requireCompaction(10, 7)
			requireCompaction(5, 5)
		})
	})
}
