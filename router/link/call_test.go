package link

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/peer"
)

type funcMesh struct {
	Mesh
	send func() error
}

func (m funcMesh) Send(uint64, peer.Channel, []byte) error { return m.send() }

// A call ends either with an error of Send or with one notification.
func TestCallWithNotifyEndsExactlyOnce(t *testing.T) {
	for _, c := range []struct {
		lostDuringSend   bool
		meshErr, sendErr error
		notified         []error
	}{
		{notified: []error{ErrConnectionLost}},
		{meshErr: peer.ErrNotConnected, sendErr: peer.ErrNotConnected},
		{meshErr: peer.ErrNotConnected, lostDuringSend: true, notified: []error{ErrConnectionLost}},
	} {
		var l *Link
		l = newLink(2, 1, funcMesh{send: func() error {
			if c.lostDuringSend {
				l.Lost()
			}
			return c.meshErr
		}}, nil)
		var notified []error
		call := &Call{}
		call.Notify = func() { notified = append(notified, call.Err) }
		id, err := l.Send(call, 0, func(b []byte, _ uint64) []byte { return b })
		require.ErrorIs(t, err, c.sendErr)
		l.Lost()
		require.False(t, l.Cancel(id))
		require.Equal(t, c.notified, notified)
	}
}
