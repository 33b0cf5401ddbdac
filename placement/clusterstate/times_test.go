package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// today is the Unix second at which the histories in this file begin.
const today = 1_800_000_000

// revisionsAt resolves a time an hour after today. The time is in seconds since today.
func revisionsAt(s *State, second int64) (revisions []int64) {
	for _, m := range s.View(nil, 1).At((today+second)*1000, (today+3600)*1000) {
		revisions = append(revisions, m.Revision)
	}
	return revisions
}

func TestWrongClockNeverSelectsOneWrongRevision(t *testing.T) {
	const day, in1970 = 86400, 60 - today
	for name, test := range map[string]struct {
		seconds []int64 // of the revisions 11, 12 and so on
		want    map[int64][]int64
	}{
		"boot in 1970":       {[]int64{0, 100, in1970, 300}, map[int64][]int64{-7200: nil, 50: {11}, 200: {12, 13}, 400: {14}}},
		"first boot in 1970": {[]int64{in1970, in1970 + 1, 300}, map[int64][]int64{-7200: nil, 200: nil, 400: {13}}},
		"still undated":      {[]int64{0, 100, in1970}, map[int64][]int64{-7200: nil, 50: {11}, 200: {12, 13}}},
		"a day behind":       {[]int64{0, 100, -day, 300}, map[int64][]int64{-7200: nil, 50: {11, 13}, 200: nil, 400: {14}}},
		"a day ahead":        {[]int64{0, day, 200, 300}, map[int64][]int64{100: {11, 12}, 250: {13}, 400: {14}}},
		"minutes ahead":      {[]int64{0, 600, 200, 700}, map[int64][]int64{100: {11, 13}, 650: {11, 13}, 800: {14}}},
	} {
		s := historyState(t)
		for i, second := range test.seconds {
			note(t, s, 11+int64(i), today+second)
		}
		for second, revisions := range test.want {
			require.Equal(t, revisions, revisionsAt(s, second), "%s, at second %d", name, second)
		}
	}
}

func TestTimesBeforeTheCutoverSelectNoRevision(t *testing.T) {
	s := freshState(t)
	want(t, none, do(s, &kvdpb.RaiseLevel{Level: uint32(version.Level3), Members: s.Everybody()}))
	note(t, s, FirstRevision, today)
	want(t, none, do(s, follow(99)))
	want(t, none, do(s, advance(1, FirstRevision, 50)))
	require.Empty(t, revisionsAt(s, 100), "on a standby")

	cutover := open(1, 50)
	cutover.GetOpen().AtMs = (today + 200) * 1000
	want(t, none, do(s, cutover))
	require.Empty(t, revisionsAt(s, 100))
	require.Equal(t, []int64{50}, revisionsAt(s, 200))

	note(t, s, 50, today+20) // a new sequencer's estimate of when its predecessor stopped
	require.Empty(t, revisionsAt(s, 100))
	require.True(t, s.View(nil, 1).Copied(50))
	require.False(t, s.View(nil, 1).Copied(51))
}
