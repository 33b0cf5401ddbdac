package server

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/datadir"
)

func TestJoinNeedsTheClusterTokenAndRootsConsent(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.peers, c.clients, c.members = append(c.peers, freeURL(t)), append(c.clients, freeURL(t)), append(c.members, nil)
	defer c.stop(0, 1)
	c.start(t, 0)
	refused := func(why string, flags ...string) {
		t.Helper()
		_, err := Start(t.Context(), c.config(t, 1, append(flags, "--join="+c.peers[0])...))
		require.ErrorContains(t, err, why)
		require.Len(t, c.members[0].cluster.Placement.View().Members, 1)
		stamp, err := datadir.Look(filepath.Join(c.dir, "m1"))
		require.NoError(t, err)
		require.Nil(t, stamp)
	}
	refused(`"staging" is not the token of this cluster`, "--initial-cluster-token=staging")

	client := c.client(t, 0)
	_, err := client.UserAdd(t.Context(), "root", "secret")
	require.NoError(t, err)
	_, err = client.UserGrantRole(t.Context(), "root", "root")
	require.NoError(t, err)
	_, err = client.AuthEnable(t.Context())
	require.NoError(t, err)
	refused("kvctl member add NAME --learner --peer-urls " + c.peers[1])

	root, err := clientv3.New(clientv3.Config{Endpoints: c.clients[:1], Username: "root", Password: "secret", Logger: zap.NewNop()})
	require.NoError(t, err)
	defer root.Close()
	_, err = root.MemberAddAsLearner(t.Context(), c.peers[1:])
	require.NoError(t, err)
	c.startSelf(t, 1)
}
