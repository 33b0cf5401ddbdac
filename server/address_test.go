package server

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config"
)

func TestMemberUpdatesItsPeerURLsOnlyAfterAConfirmedAddressChange(t *testing.T) {
	for _, row := range []struct {
		what                         string
		listed, own, former, reached string
		alone                        bool
		want                         addressVerdict
	}{
		{what: "nothing has changed", listed: "a", own: "a", former: "a", reached: "a", want: keepList},
		{what: "moved", listed: "a", own: "b", former: "a", reached: "b", want: updateList},
		{what: "moved, and nobody was there yet", listed: "a", own: "b", former: "a", want: undecided},
		{what: "moved, and was found by other means", listed: "a", own: "b", former: "a", reached: "c", want: undecided},
		{what: "moved with its last release", listed: "a", own: "b", reached: "b", want: updateList},
		{what: "member update, and flags that stayed", listed: "b", own: "a", former: "a", reached: "a", want: keepList},
		{what: "member update under the last release, and flags that stayed", listed: "b", own: "a", reached: "b", want: keepList},
		{what: "two addresses", listed: "a", own: "b", former: "a", reached: "b a", want: keepList},
		{what: "one of two addresses moved, and the other one is used", listed: "a b", own: "c b", former: "a b", reached: "b", want: updateList},
		{what: "one of two addresses is given up, and is used", listed: "a b", own: "c b", former: "a b", reached: "a b", want: keepList},
		{what: "two addresses with another release before", listed: "a b", own: "c b", reached: "b", want: keepList},
		{what: "members that do not say", listed: "a", own: "b", former: "a", reached: "-", want: keepList},
		{what: "in another order", listed: "a b", own: "b a", reached: "c", want: keepList},
		{what: "alone", listed: "a", own: "b", former: "a", alone: true, want: updateList},
		{what: "alone with another release before", listed: "a", own: "b", alone: true, want: keepList},
	} {
		reached := strings.Fields(row.reached)
		if row.reached == "-" {
			reached = []string{""}
		}
		a := address{listed: strings.Fields(row.listed), own: strings.Fields(row.own), former: strings.Fields(row.former), reached: reached, alone: row.alone}
		require.Equal(t, row.want, a.verdict(), row.what)
	}
}

// quickly shortens the election timeout, so that elections finish within a test.
func quickly(cfg *config.Config) { cfg.ElectionTimeout = time.Second }

// move assigns new, unused addresses to the given members.
func (c *testCluster) move(t *testing.T, which ...int) {
	for _, i := range which {
		c.peers[i], c.clients[i] = freeURL(t), freeURL(t)
	}
}

// listed waits until every running member's member list has the given URLs for member.
func (c *testCluster) listed(t *testing.T, member uint64, peerURLs, clientURLs string) {
	t.Helper()
	for _, m := range c.members {
		if m != nil {
			require.Eventually(t, func() bool {
				known := m.cluster.Placement.View().Member(member)
				return slices.Equal(known.PeerUrls, []string{peerURLs}) && slices.Equal(known.ClientUrls, []string{clientURLs})
			}, time.Minute, 10*time.Millisecond)
		}
	}
}

// A member that restarts at a new address serves and votes, and updates the member list. A later
// restart does not revert a change that was made with `member update`.
func TestMemberRestartedAtNewAddressUpdatesMemberList(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.startWith(t, quickly, 0, 1, 2)
	defer c.stop(0, 1, 2)
	moved := c.members[1].host.Identity.Member
	c.stop(1)
	c.move(t, 1)
	c.startWith(t, quickly, 1)
	c.listed(t, moved, c.peers[1], c.clients[1])
	c.stop(0)
	_, err := c.client(t, 1).Put(t.Context(), "key", "without the first member")
	require.NoError(t, err)
	c.startWith(t, quickly, 0)

	elsewhere := freeURL(t)
	_, err = c.members[0].cluster.Membership.UpdateMember(t.Context(), moved, []string{elsewhere})
	require.NoError(t, err)
	c.stop(1)
	c.startWith(t, quickly, 1)
	_, err = c.client(t, 1).Put(t.Context(), "key", "at the address that it has")
	require.NoError(t, err)
	c.listed(t, moved, elsewhere, c.clients[1])
}

// All members change their addresses while the cluster is down, and restart with the new addresses
// in --initial-cluster.
func TestClusterRestartsAfterAllMembersChangeAddress(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.startWith(t, quickly, 0, 1, 2)
	defer c.stop(0, 1, 2)
	var ids []uint64
	for _, m := range c.members {
		ids = append(ids, m.host.Identity.Member)
	}
	_, err := c.client(t, 0).Put(t.Context(), "key", "value")
	require.NoError(t, err)
	c.stop(0, 1, 2)
	c.move(t, 0, 1, 2)
	initial := make([]string, len(c.peers))
	for i, url := range c.peers {
		initial[i] = fmt.Sprintf("m%d=%s", i, url)
	}
	c.initial = strings.Join(initial, ",")
	c.startWith(t, quickly, 0, 1, 2)
	resp, err := c.client(t, 2).Get(t.Context(), "key")
	require.NoError(t, err)
	require.Len(t, resp.Kvs, 1)
	for i, id := range ids {
		c.listed(t, id, c.peers[i], c.clients[i])
	}
}
