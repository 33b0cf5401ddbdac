package peer

import (
	"encoding/binary"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/version"
)

// A member of the first release sends no level. It is rejected at every level of the cluster, and
// is told how to upgrade.
func TestMembersThatAreTooOldAreRejected(t *testing.T) {
	n := newTestNet(t)
	var level atomic.Uint32
	raised := func(c *Config) { c.Level = func() version.Level { return version.Level(level.Load()) } }
	a, b := n.member(1, raised), n.member(2, raised)
	for _, m := range []*Mesh{a, b} {
		m.Handle(ChannelRequest, ignore)
		m.Handle(ChannelRaft, ignore)
		require.NoError(t, m.Start())
	}
	first := func(ch Channel) reply {
		t.Helper()
		c, err := net.Dial("tcp", strings.TrimPrefix(n.addresses(1)[0], "http://"))
		require.NoError(t, err)
		defer c.Close()
		h := appendHello(nil, hello{version: 1, channel: ch, cluster: testCluster, from: 7, to: 1, incarnation: 1})[:magicLen+2+helloBody]
		binary.BigEndian.PutUint16(h[magicLen:], helloBody)
		_, err = c.Write(h)
		require.NoError(t, err)
		r, err := readReply(c)
		require.NoError(t, err)
		return r
	}
	call := func(more ...string) error {
		md := metadata.Pairs(append(more, metaCluster, formatID(testCluster), metaFrom, formatID(2), metaTo, formatID(1))...)
		_, err := a.bulk.check(metadata.NewIncomingContext(t.Context(), md))
		return err
	}
	requireBothWays := func(reason string) {
		t.Helper()
		require.Contains(t, reason, "rolling upgrade to release "+version.Predecessor)
		require.Contains(t, reason, "stop all members")
	}
	requireBothWays(first(ChannelRaft).reason)
	require.Equal(t, codes.PermissionDenied, status.Code(call(metaLevel, "9")))
	n.set(4, silentListener(t, 4, version.Oldest-1))
	requireBothWays(refusal(t, b, 4).Reason)
	requireBothWays(refusalOf(t, Probe(testContext(t), n.addresses(4)[0], nil, testCluster, 3, 4)).Reason)

	level.Store(uint32(version.Level1))
	for _, ch := range []Channel{ChannelRaft, ChannelRequest, channelProbe} {
		r := first(ch)
		require.Equal(t, statusLevel, r.status)
		require.Contains(t, r.reason, "this cluster is at level 1")
		require.Contains(t, r.reason, "upgrade this member")
	}
	require.Equal(t, codes.PermissionDenied, status.Code(call()))
	require.Equal(t, codes.PermissionDenied, status.Code(call(metaLevel, "many")))
	require.NoError(t, call(metaLevel, "10"))
	connect(t, b, a, ChannelRequest)

	// Outgoing connections to a member of the first release fail too.
	n.set(3, silentListener(t, 3, version.Level0))
	refused := refusal(t, b, 3)
	require.True(t, refused.TooOld())
	require.Contains(t, refused.Reason, "upgrade member 0000000000000003")
	require.NoError(t, Probe(testContext(t), n.addresses(1)[0], nil, testCluster, 3, 1))
	level.Store(uint32(version.Newest) + 1)
	require.True(t, refusalOf(t, Probe(testContext(t), n.addresses(1)[0], nil, testCluster, 3, 1)).TooOld())
}

func refusalOf(t *testing.T, err error) *RefusedError {
	t.Helper()
	var refused *RefusedError
	require.ErrorAs(t, err, &refused)
	return refused
}
