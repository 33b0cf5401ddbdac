package archive

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFindRevisionAfterABootIn1970(t *testing.T) {
	second := func(n int) time.Time { return time.Date(2026, 12, 1, 14, 0, n, 0, time.UTC) }
	find := func(n int) (int64, error) {
		moments := []PointInTime{{10, second(0)}, {20, second(100)}, {30, time.Unix(60, 0)}, {40, second(300)}, {50, second(400)}}
		return findRevision(moments, second(n), func(int64, int64) bool { return true })
	}
	for at, want := range map[int]int64{50: 10, 350: 40} {
		got, err := find(at)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for at, want := range map[int]string{-7200: "the backup begins at 2026-12-01", 200: "cannot tell which revision"} {
		_, err := find(at)
		require.ErrorContains(t, err, want)
	}
}
