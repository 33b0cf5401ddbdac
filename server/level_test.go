package server

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/host"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/version"
)

// The cluster's compatibility level rises once all members support the next level, unless the
// raise-level setting is off. After that, members that run an older release are rejected,
// whether they are existing or joining members.
func TestClusterRejectsOldMembersAfterCompatibilityLevelRises(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	defer func() {
		for i := range c.members {
			defer c.stop(i)
		}
	}()
	raise := func(cfg *config.Config) { cfg.RaiseTo = version.Newest }
	c.startWith(t, func(cfg *config.Config) { cfg.RaiseTo = version.Oldest }, 0, 1)
	set := func(value string) {
		t.Helper()
		_, err := c.members[1].cluster.Operations.ChangeSetting(t.Context(), "raise-level", value, false)
		require.NoError(t, err)
	}
	set("off")
	c.stop(0, 1)
	c.startWith(t, raise, 0, 1, 2)
	levels := c.members[2].cluster.Placement.Levels(t.Context())
	require.Equal(t, "the setting raise-level is off", levels.HeldBack)
	for _, m := range levels.Members {
		require.NoError(t, m.Err)
		require.Equal(t, version.Version, m.Version)
		require.Equal(t, version.Oldest, m.Recorded, "the way back is open")
	}
	require.Contains(t, c.firstHello(t, 0, 2, probe), "has taken part in the cluster already", "as the first release answers it")

	set("on")
	cli := c.client(t, 0)
	for _, m := range c.members {
		require.Eventually(t, func() bool {
			all := m.cluster.Level() == version.Newest
			m.cluster.Manager.Each(func(r *shard.Replica) bool {
				all = all && r.Level() == version.Newest
				return true
			})
			return all
		}, time.Minute, 10*time.Millisecond)
		require.Equal(t, version.Newest, m.host.Dir.Level())
	}
	// All replicas of the placement group end up in the same state.
	require.Eventually(t, func() bool {
		for _, m := range c.members[1:] {
			index, hash, err := m.cluster.Placement.StateHash(c.members[0].cluster.Placement.StateIndexes())
			require.NoError(t, err)
			own, want, err := c.members[0].cluster.Placement.StateHash([]uint64{index})
			require.NoError(t, err)
			if index == 0 || own != index {
				return false
			}
			require.Equal(t, want, hash)
		}
		return true
	}, time.Minute, 10*time.Millisecond)
	_, err := cli.Put(t.Context(), "k", "v")
	require.NoError(t, err)
	require.Contains(t, c.firstHello(t, 0, 2, 1), "upgrade this member to the version of the others")

	// A joining member's version is checked before it writes anything.
	id := c.grow(t, 0, false)
	conn, err := peer.DialAsNonMember(c.peers[1], nil)
	require.NoError(t, err)
	defer conn.Close()
	_, err = kvdpb.NewMembershipClient(conn).Describe(t.Context(), &kvdpb.MembershipRequest{})
	require.Equal(t, codes.FailedPrecondition, status.Code(err))
	require.ErrorContains(t, err, fmt.Sprint("this cluster is at level ", version.Newest))
	c.startJoining(t, 3)
	require.Equal(t, id, c.members[3].host.Identity.Member)
	require.Equal(t, version.Newest, c.members[3].host.Dir.Level())

	// The compatibility level is stored in the data directory and survives a restart.
	c.stop(1)
	c.start(t, 1)
	require.Equal(t, version.Newest, c.members[1].cluster.Level())
}

// probe is the channel number of a handshake that only checks whether the peer would be accepted.
const probe = 0xff

// firstHello sends member i the first release's handshake on behalf of another member, and returns
// the reason for the rejection.
func (c *testCluster) firstHello(t *testing.T, i, as int, channel byte) (reason string) {
	t.Helper()
	conn, err := net.Dial("tcp", strings.TrimPrefix(c.peers[i], "http://"))
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	to, from := c.members[i].host.Identity, c.members[as].host.Identity
	b := append([]byte("KVDmesh\x01"), 0, 36, 0, 1, channel, 0)
	for _, n := range []uint64{to.Cluster, from.Member, to.Member, from.Incarnation} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	_, err = conn.Write(b)
	require.NoError(t, err)
	head := make([]byte, 30)
	_, err = io.ReadFull(conn, head)
	require.NoError(t, err)
	text := make([]byte, binary.BigEndian.Uint16(head[28:]))
	_, err = io.ReadFull(conn, text)
	require.NoError(t, err)
	require.NotZero(t, head[10], "it is refused")
	return string(text)
}

// Requests that need a compatibility level must work as soon as a member of a new cluster is
// healthy.
func TestNewClusterReachesCompatibilityLevelBeforeServing(t *testing.T) {
	c := newCluster(t, 1)
	defer c.stop(0)
	c.startWith(t, func(cfg *config.Config) { cfg.RaiseTo = version.Settled }, 0)
	require.Equal(t, version.Settled, c.members[0].cluster.Level())
}

// An initial member that does not start must not keep the others from using newer features, and
// must still be able to join later.
func TestNewClusterReachesCompatibilityLevelWithoutMissingMember(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 5)
	defer c.stop(0, 1, 2, 3, 4)
	raise := func(cfg *config.Config) { cfg.RaiseTo = version.Settled }

	// Member 4 gets a data directory, and stops before there is a quorum.
	h, err := host.Open(t.Context(), c.config(t, 4), func(error) {})
	require.NoError(t, err)
	h.Close()

	c.startWith(t, raise, 0, 1, 2)
	require.Eventually(t, func() bool { return c.members[0].cluster.Level() == version.Settled }, time.Minute, 10*time.Millisecond)
	c.startWith(t, raise, 3, 4)
	for _, m := range c.members[3:] {
		require.Equal(t, version.Settled, m.host.Dir.Level())
	}
}

// A member that waits at the startup barrier runs no shard, stops when it is told to, and leaves
// its directory unmarked.
func TestMemberWithoutQuorumWaitsAtStartupBarrier(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	m := &Member{}
	require.NoError(t, m.open(ctx, c.config(t, 0), nil, func(error) {}))
	defer m.abandon(nil)
	cancel()
	require.ErrorIs(t, m.cluster.Join(ctx), context.Canceled)
	require.False(t, m.hasShards())
	require.Equal(t, version.Level0, m.host.Dir.Level())
}
