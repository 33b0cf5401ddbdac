package storage

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHistoryUsesAtMostAQuarterOfTheQuota(t *testing.T) {
	for name, tc := range map[string]struct {
		room usage
		want int64
	}{
		"room for all":              {usage{used: 500, quota: 1000, history: 200}, 1000},
		"too much history":          {usage{used: 600, quota: 1000, history: 500}, 1501},
		"little room":               {usage{used: 800, quota: 1000, history: 200}, 1251},
		"no room":                   {usage{used: 990, quota: 1000, history: 200}, 2000},
		"little room, unknown size": {usage{used: 800, quota: 1000}, 2000},
		"unknown room":              {usage{used: 800, history: 500}, 1000},
		"nothing at all":            {usage{}, 1000},
	} {
		require.Equal(t, tc.want, tc.room.floor(1000, 2000), name)
	}
}
