package logging

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestListKeepsSlowestItemsOfLastTwoTimeWindows(t *testing.T) {
	l, now := NewSlowestList[int](3, time.Minute), time.Now()
	add := func(took time.Duration, what int) {
		if l.Wants(took, now) {
			l.Add(SlowestEntry[int]{At: now, Took: took, What: what})
		}
	}
	kept := func() (what []int) {
		for _, e := range l.Entries(now) {
			what = append(what, e.What)
		}
		return what
	}
	add(time.Millisecond, 0)
	require.Empty(t, kept(), "quick enough for anybody")
	for _, i := range rand.New(rand.NewPCG(1, 0)).Perm(100) {
		add(time.Duration(i+2)*time.Millisecond, i)
	}
	require.Equal(t, []int{99, 98, 97}, kept())
	require.False(t, l.Wants(99*time.Millisecond, now))
	now = now.Add(61 * time.Second)
	require.True(t, l.Wants(2*time.Millisecond, now))
	add(2*time.Millisecond, 1000)
	require.Equal(t, []int{99, 98, 97, 1000}, kept())
	now = now.Add(61 * time.Second)
	require.Equal(t, []int{1000}, kept())
	now = now.Add(5 * time.Minute)
	require.Empty(t, kept())
}

func BenchmarkWants(b *testing.B) {
	l, now := NewSlowestList[int](1, time.Hour), time.Now()
	l.Add(SlowestEntry[int]{At: now, Took: time.Hour})
	for b.Loop() {
		if l.Wants(time.Second, now) {
			b.Fatal()
		}
	}
}
