package link

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/peer"
)

// disconnectedMesh rejects frames until the channel connected is closed.
type disconnectedMesh struct {
	connected chan struct{}
	sent      chan byte
}

func (m disconnectedMesh) Send(_ uint64, _ peer.Channel, frame []byte) error {
	select {
	case <-m.connected:
		m.sent <- frame[0]
		return nil
	default:
		return peer.ErrNotConnected
	}
}

func (m disconnectedMesh) WaitConnected(context.Context, uint64, peer.Channel) error {
	<-m.connected
	return nil
}

// The farewell follows the replies that wait for a connection. If too many replies wait, one is
// dropped, and there is no farewell.
func TestFarewellIsSentOnlyAfterAllReplies(t *testing.T) {
	for _, replies := range []int{maxLateReplies, maxLateReplies + 1} {
		mesh := disconnectedMesh{make(chan struct{}), make(chan byte, replies+1)}
		set := NewSet(mesh, func(task func(context.Context)) { go task(t.Context()) })
		for range replies {
			set.To(2).Reply(func(b []byte) []byte { return append(b, FrameReply) })
		}
		require.False(t, set.To(2).Idle())
		close(mesh.connected)
		err := set.Drain(t.Context())
		for range maxLateReplies {
			require.EqualValues(t, FrameReply, <-mesh.sent)
		}
		if replies > maxLateReplies {
			require.ErrorContains(t, err, "dropped")
		} else {
			require.NoError(t, err)
			require.EqualValues(t, FrameFarewell, <-mesh.sent)
		}
		require.Empty(t, mesh.sent)
	}
}
