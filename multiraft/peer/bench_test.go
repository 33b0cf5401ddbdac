package peer

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/pressure"
)

// BenchmarkRoundTrip measures echoed frames, with different numbers of frames in flight.
func BenchmarkRoundTrip(b *testing.B) {
	n := newTestNet(b)
	a, z := n.member(1, nil), n.member(2, nil)
	back := make(chan struct{}, 1<<16)
	z.Handle(ChannelRequest, func(_ uint64, f []byte) {
		if err := z.Send(1, ChannelRequest, f); err != nil {
			b.Error(err)
		}
	})
	a.Handle(ChannelRequest, func(uint64, []byte) { back <- struct{}{} })
	require.NoError(b, a.Start())
	require.NoError(b, z.Start())
	connect(b, a, z, ChannelRequest)
	connect(b, z, a, ChannelRequest)
	frame := make([]byte, 200)
	for _, depth := range []int{1, 64, 1024} {
		b.Run(fmt.Sprint(depth), func(b *testing.B) {
			b.ReportAllocs()
			flying := 0
			for range b.N {
				if flying == depth {
					<-back
					flying--
				}
				if err := a.Send(2, ChannelRequest, frame); err != nil {
					b.Fatal(err)
				}
				flying++
			}
			for range flying {
				<-back
			}
		})
	}
}

// BenchmarkCallers measures concurrent callers that each wait for a response before sending again.
func BenchmarkCallers(b *testing.B) {
	n := newTestNet(b)
	a, z := n.member(1, nil), n.member(2, nil)
	const most = 256
	var answered [most]chan struct{}
	for i := range answered {
		answered[i] = make(chan struct{}, 1)
	}
	z.Handle(ChannelRequest, func(_ uint64, f []byte) {
		if err := z.Send(1, ChannelRequest, f); err != nil {
			b.Error(err)
		}
	})
	a.Handle(ChannelRequest, func(_ uint64, f []byte) { answered[f[0]] <- struct{}{} })
	require.NoError(b, a.Start())
	require.NoError(b, z.Start())
	connect(b, a, z, ChannelRequest)
	connect(b, z, a, ChannelRequest)
	for _, callers := range []int{1, 16, most} {
		b.Run(fmt.Sprint(callers), func(b *testing.B) {
			var left atomic.Int64
			left.Store(int64(b.N))
			var wg sync.WaitGroup
			before := pressure.CPUTime()
			for i := range callers {
				wg.Go(func() {
					frame := make([]byte, 300)
					frame[0] = byte(i)
					for left.Add(-1) >= 0 {
						if err := a.Send(2, ChannelRequest, frame); err != nil {
							b.Error(err)
							return
						}
						<-answered[i]
					}
				})
			}
			wg.Wait()
			b.ReportMetric(float64(pressure.CPUTime()-before)/1e3/float64(b.N), "cpu-us/op")
		})
	}
}
