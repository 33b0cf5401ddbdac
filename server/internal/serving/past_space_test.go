package serving

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHistoryTakesAQuarterAtMost(t *testing.T) {
	for name, tc := range map[string]struct {
		room historyRoom
		want int64
	}{
		"room for all":              {historyRoom{used: 500, all: 1000, history: 200}, 1000},
		"too much history":          {historyRoom{used: 600, all: 1000, history: 500}, 1501},
		"little room":               {historyRoom{used: 800, all: 1000, history: 200}, 1251},
		"no room":                   {historyRoom{used: 990, all: 1000, history: 200}, 2000},
		"little room, unknown size": {historyRoom{used: 800, all: 1000}, 2000},
		"unknown room":              {historyRoom{used: 800, history: 500}, 1000},
		"nothing at all":            {historyRoom{}, 1000},
	} {
		require.Equal(t, tc.want, tc.room.floor(1000, 2000), name)
	}
}
