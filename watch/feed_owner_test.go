package watch

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
)

// silentFirstCall makes a member accept its first call of a method, and never respond.
func silentFirstCall(method string, accepted chan<- struct{}) grpc.ServerOption {
	var called atomic.Bool
	return grpc.StreamInterceptor(func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
		if info.FullMethod != "/kvdpb.Feed/"+method || called.Swap(true) {
			return handle(srv, stream)
		}
		close(accepted)
		<-stream.Context().Done()
		return stream.Context().Err()
	})
}

func TestWatchLeavesSilentMemberForNewOwner(t *testing.T) {
	for _, method := range []string{"Follow", "Read"} {
		t.Run(method, func(t *testing.T) {
			var owner atomic.Uint64
			owner.Store(3)
			accepted := make(chan struct{})
			c := newCluster(t, Config{Owner: func(uint64) uint64 { return owner.Load() }}, silentFirstCall(method, accepted))
			defer c.close()
			c.addShard(1, "", "")
			value := "v"
			// Without a watch, the replica's hub keeps no events, so these must be read from its
			// store.
			rev := c.write(map[string]*string{"a": &value})
			require.Eventually(t, func() bool { return c.hub.topology.Load().segments[0].resolved() >= rev }, time.Minute, time.Millisecond)
			cl := c.watch(c.far, "a", "", 1, false, false)
			<-accepted
			owner.Store(4)
			c.far.OwnerChanged(1)
			c.finish(cl, c.write(map[string]*string{"a": &value}))
		})
	}
}
