package groups

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The tenant has the members 101 and 102, on the hosts 1 and 2.
func record() *kvdpb.Tenant {
	return &kvdpb.Tenant{ClusterId: 100, Seats: []*kvdpb.Seat{{Host: 1}, {Host: 2}}}
}

// twoHosts returns the tunnel sets of two hosts. The second host has just started and has not yet
// dialed the first. If deaf is not nil, both hosts drop the frames for which it returns true.
func twoHosts(t *testing.T, deaf func(frame []byte) bool) (a, b *Tunnels) {
	var ports [2]net.Listener
	var sets [2]*Tunnels
	for i := range ports {
		var err error
		ports[i], err = net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
	}
	for i := range sets {
		mesh, err := peer.New(peer.Config{
			ClusterID: 7, MemberID: uint64(i + 1), Incarnation: 1, Listeners: ports[i : i+1], Logger: zap.NewNop(),
			Addresses: func(host uint64) []string { return []string{"http://" + ports[host-1].Addr().String()} },
		})
		require.NoError(t, err)
		t.Cleanup(mesh.Close)
		set := NewTunnels(mesh, func(uint64) {})
		mesh.Handle(peer.ChannelRequest, func(from uint64, frame []byte) {
			if deaf == nil || !deaf(frame) {
				set.Receive(from, frame)
			}
		})
		require.NoError(t, mesh.Start())
		sets[i] = set
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, sets[0].mesh.WaitConnected(ctx, 2, peer.ChannelRequest))
	return sets[0], sets[1]
}

// tenantMemberOn opens a tunnel for the given tenant member. The returned function waits for the
// next event that the member receives, and describes the event as text.
func tenantMemberOn(t *testing.T, set *Tunnels, member uint64) (*Tunnel, func() string) {
	heard, way := make(chan string, 16), set.New(member, record)
	way.Listen(TunnelReceiver{
		Frame:    func(from uint64, frame []byte) { heard <- fmt.Sprintf("%d says %s", from, frame) },
		Returned: func(to uint64, head []byte) { heard <- fmt.Sprintf("%d never got %s", to, head) },
		Down:     func(member uint64, _ peer.Channel) { heard <- fmt.Sprintf("%d is down", member) },
		Accepted: func(uint64, peer.Channel) {},
	})
	return way, func() string {
		select {
		case news := <-heard:
			return news
		case <-time.After(20 * time.Second):
			t.Fatal("the seat hears nothing")
			return ""
		}
	}
}

func TestFramesToStoppedTenantMemberAreReturnedToSender(t *testing.T) {
	a, b := twoHosts(t, nil)
	first, hears := tenantMemberOn(t, a, 101)
	long := strings.Repeat("x", 2*returnedBytes)
	for _, frame := range []string{"one", long} {
		require.NoError(t, first.Send(102, peer.ChannelRequest, []byte(frame)))
	}
	require.Equal(t, "102 never got one", hears())
	require.Equal(t, "102 never got "+long[:returnedBytes], hears())
	require.False(t, first.Alive(102))

	second, secondHears := tenantMemberOn(t, b, 102)
	require.NoError(t, first.Send(102, peer.ChannelRequest, []byte("two")))
	require.Equal(t, "101 says two", secondHears())
	require.NoError(t, second.Send(101, peer.ChannelRequest, []byte("three")))
	require.Equal(t, "102 says three", hears())
	require.True(t, first.Alive(102))

	second.Close()
	require.Equal(t, "102 is down", hears())
	require.False(t, first.Alive(102))
}

// Hosts of older releases neither return undeliverable frames nor understand returned frames.
func TestOlderReleaseIsNotifiedWhenItSendsToAStoppedTenantMember(t *testing.T) {
	a, _ := twoHosts(t, func(frame []byte) bool { return [8]byte(frame[9:]) == [8]byte{} })
	first, hears := tenantMemberOn(t, a, 101)
	require.NoError(t, first.Send(102, peer.ChannelRequest, []byte("one")))
	require.Equal(t, "102 is down", hears())
}

func TestFramesFromTheWrongHostAreRejected(t *testing.T) {
	a, _ := twoHosts(t, nil)
	_, hears := tenantMemberOn(t, a, 101)
	const toFirst = "\x00\x00\x00\x00\x00\x00\x00\x65"
	a.Receive(3, wrap(102, noReceiver, []byte(toFirst+"forged")))
	a.Receive(3, wrap(102, 101, nil))
	a.Receive(2, wrap(102, noReceiver, []byte(toFirst[:5])))
	a.Receive(2, wrap(102, noReceiver, []byte(toFirst+"real")))
	require.Equal(t, "102 never got real", hears())
}
