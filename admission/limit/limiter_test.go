package limit

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

var write, read = Amount{1, 1, 10}, Amount{1, 0, 0}

// one returns a limiter for a single-member cluster with the given limits.
func one(limits ...*kvdpb.Limit) *Limiter {
	l := New()
	l.Set(limits, 1)
	return l
}

func enter(ctx context.Context, l *Limiter, key string, amount Amount) error {
	return l.admit(ctx, l.Payer(func() string { return "" }).Charge(nil, []byte(key), amount), 0, QueueTimeout)
}

func TestWriteLimitQueuesWritesButNotReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := one(&kvdpb.Limit{Name: "a", Prefix: []byte("a/"), Writes: 100, Requests: 1000})
		var order []int
		var mu sync.Mutex
		var writers sync.WaitGroup
		began := time.Now()
		for i := range 100 {
			writers.Go(func() {
				require.NoError(t, enter(t.Context(), l, "a/x", write))
				mu.Lock()
				defer mu.Unlock()
				order = append(order, i)
			})
			synctest.Wait()
		}
		require.NoError(t, enter(t.Context(), l, "a/x", read))
		require.NoError(t, enter(t.Context(), l, "b/x", write))
		require.Equal(t, began, time.Now(), "neither has waited")
		writers.Wait()
		require.IsIncreasing(t, order)
		require.InDelta(t, 0.75, time.Since(began).Seconds(), 0.01, "a quarter of a second's worth had been saved")
		use := l.States()[0].Uses
		require.EqualValues(t, 101, use[0].Used)
		require.EqualValues(t, 100, use[1].Used)
		require.EqualValues(t, 75, use[1].Waited)
		require.Zero(t, use[1].Refused)
	})
}

func TestQueuedRequestTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := one(&kvdpb.Limit{Name: "a", Writes: 1}, &kvdpb.Limit{Name: "b", Requests: 1000})
		require.NoError(t, enter(t.Context(), l, "x", Amount{1, 5, 0}), "a large one passes")
		began := time.Now()
		err := enter(t.Context(), l, "x", write)
		var exceeded *Exceeded
		require.ErrorAs(t, err, &exceeded)
		require.EqualError(t, err, "the limit a allows 1 writes per second from all clients, and that rate was exceeded")
		require.Equal(t, QueueTimeout, time.Since(began))

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(QueueTimeout/2, cancel)
		require.ErrorIs(t, enter(ctx, l, "x", write), context.Canceled)
		states := l.States()
		require.EqualValues(t, 1, states[0].Uses[0].Refused, "who went away was not refused")
		require.NoError(t, enter(t.Context(), l, "x", read))
		require.EqualValues(t, 2, l.States()[1].Uses[0].Used, "who is refused by one limit uses nothing of the others")
		time.Sleep(5 * time.Second)
		require.NoError(t, enter(t.Context(), l, "x", write), "the debt is paid")
	})
}

func TestFullRateLimitQueueRejectsRequestsImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := one(&kvdpb.Limit{Name: "a", Writes: 1})
		require.NoError(t, enter(t.Context(), l, "x", write))
		began, late := time.Now(), atomic.Int64{}
		var all sync.WaitGroup
		for range maxLanePlaces + 50 {
			all.Go(func() {
				if enter(t.Context(), l, "x", write) != nil && time.Now().After(began) {
					late.Add(1)
				}
			})
		}
		all.Wait()
		require.InDelta(t, maxLanePlaces, late.Load(), 1, "the others were refused at once")
		require.Zero(t, l.places.Load())
	})
}

func TestResponseThatExceedsByteRateLimitDelaysLaterRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := one(&kvdpb.Limit{Name: "a", Bytes: 1000})
		bill := l.Payer(nil).Charge(nil, []byte("x"), read)
		require.NoError(t, l.admit(t.Context(), bill, 0, QueueTimeout))
		bill.Read(5250)
		require.Error(t, enter(t.Context(), l, "x", read))
		began := time.Now()
		require.NoError(t, l.admit(t.Context(), bill, 0, time.Minute), "a patient one")
		require.InDelta(t, 4, time.Since(began).Seconds(), 0.01)
	})
}

func TestLimitChangeAppliesToQueuedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := one(&kvdpb.Limit{Name: "a", Writes: 1})
		require.NoError(t, enter(t.Context(), l, "x", Amount{1, 50, 0}))
		waits := make(chan error, 1)
		go func() { waits <- enter(t.Context(), l, "x", write) }()
		synctest.Wait()
		l.Set([]*kvdpb.Limit{{Name: "a", Writes: 200}}, 1)
		require.NoError(t, <-waits)
		require.EqualValues(t, 51, l.States()[0].Uses[0].Used)
		l.Set(nil, 1)
		require.True(t, l.None())
		require.Empty(t, l.States())
		require.NoError(t, enter(t.Context(), l, "x", Amount{1, 1e9, 0}))
	})
}

// members simulates a cluster whose limiters get their shares from one Division.
type members struct {
	sync.Mutex
	all      []*Limiter
	division Division
	limits   map[string]*kvdpb.Limit
	silent   atomic.Bool
}

func cluster(t *testing.T, n int, limits ...*kvdpb.Limit) *members {
	c := &members{limits: map[string]*kvdpb.Limit{}}
	var loops sync.WaitGroup
	for _, l := range limits {
		c.limits[l.Name] = l
	}
	for id := range n {
		l := New()
		l.Set(limits, n)
		c.all = append(c.all, l)
		loops.Go(func() {
			for {
				select {
				case <-t.Context().Done():
					return
				case <-l.Begun():
				}
				for rests := false; !rests && t.Context().Err() == nil; time.Sleep(Every) {
					var needs []*kvdpb.LimitAmount
					needs, rests = l.Measure(time.Now())
					if !c.silent.Load() {
						l.SetShares(c.share(uint64(id), needs))
					}
				}
			}
		})
	}
	t.Cleanup(loops.Wait)
	return c
}

func (c *members) share(member uint64, needs []*kvdpb.LimitAmount) (shares []*kvdpb.LimitAmount) {
	c.Lock()
	defer c.Unlock()
	for _, need := range needs {
		share := c.division.Share(time.Now(), member, c.limits[need.Name], AmountOf(need))
		shares = append(shares, share.Message(need.Name))
	}
	return shares
}

// clients runs n concurrent writers against one member's limiter for the given duration.
func clients(t *testing.T, l *Limiter, n int, key string, pause, during time.Duration) (written, refused int) {
	ctx, cancel := context.WithTimeout(t.Context(), during)
	defer cancel()
	var w, r atomic.Int64
	var all sync.WaitGroup
	for range n {
		all.Go(func() {
			for ctx.Err() == nil {
				var exceeded *Exceeded
				switch err := enter(ctx, l, key, write); {
				case err == nil:
					w.Add(1)
				case errors.As(err, &exceeded):
					r.Add(1)
				}
				time.Sleep(pause)
			}
		})
	}
	all.Wait()
	return int(w.Load()), int(r.Load())
}

func TestRateLimitIsEnforcedAcrossAllMembers(t *testing.T) {
	const span = 20 * time.Second
	for _, c := range []struct {
		name string
		// loud is the number of busy clients on each member.
		loud [3]int
		// least and most bound the expected writes per second.
		least, most float64
	}{
		{"at one", [3]int{40, 0, 0}, 460, 540},
		{"at two", [3]int{40, 10, 0}, 460, 540},
		{"at all", [3]int{30, 30, 30}, 460, 540},
		{"more than can wait", [3]int{900, 2, 0}, 460, 540},
		{"not loud", [3]int{1, 1, 1}, 290, 301},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				members := cluster(t, 3, &kvdpb.Limit{Name: "loud", Prefix: []byte("loud/"), Writes: 500},
					&kvdpb.Limit{Name: "quiet", Prefix: []byte("quiet/"), Writes: 500})
				var all sync.WaitGroup
				var sum atomic.Int64
				for i, n := range c.loud {
					all.Go(func() {
						written, _ := clients(t, members.all[i], n, "loud/x", 10*time.Millisecond, span)
						sum.Add(int64(written))
					})
					all.Go(func() {
						written, refused := clients(t, members.all[i], 1, "quiet/x", 10*time.Millisecond, span)
						require.InDelta(t, 100*span.Seconds(), written, 2, "another limit is none of its business")
						require.Zero(t, refused)
					})
				}
				all.Wait()
				perSecond := float64(sum.Load()) / span.Seconds()
				t.Logf("%.1f a second", perSecond)
				require.GreaterOrEqual(t, perSecond, c.least)
				require.LessOrEqual(t, perSecond, c.most)
			})
		})
	}
}

func TestMembersKeepTheirPartOfARateLimitWhileSequencerIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cluster(t, 2, &kvdpb.Limit{Name: "a", Writes: 500})
		clients(t, c.all[0], 20, "x", time.Millisecond, 5*time.Second)
		c.silent.Store(true)
		written, _ := clients(t, c.all[0], 20, "x", time.Millisecond, 10*time.Second)
		require.InDelta(t, 5000, written, 150, "with the share that it had")
		written, _ = clients(t, c.all[1], 20, "x", time.Millisecond, 10*time.Second)
		require.InDelta(t, 2500, written, 100, "with an equal part, since nobody has told it any")
	})
}

func TestIdleLimiterStopsReportingDemand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := one(&kvdpb.Limit{Name: "a", Writes: 500})
		require.NoError(t, enter(t.Context(), l, "x", write))
		<-l.Begun()
		rounds, told := 0, 0
		for rests := false; !rests; time.Sleep(Every) {
			var needs []*kvdpb.LimitAmount
			if needs, rests = l.Measure(time.Now()); len(needs) > 0 {
				told++
			}
			require.Less(t, rounds, 100)
			rounds++
		}
		require.Positive(t, told)
		needs, rests := l.Measure(time.Now())
		require.Empty(t, needs, "that it needs nothing was said")
		require.True(t, rests)
		require.NoError(t, enter(t.Context(), l, "x", write))
		<-l.Begun()
	})
}

// admit returns only the error of Admit.
func (l *Limiter) admit(ctx context.Context, b Bill, size int, timeout time.Duration) error {
	_, err := l.Admit(ctx, b, size, timeout)
	return err
}
