package adopt

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// state is everything that a client can learn about a store.
type state struct {
	ClusterID                       uint64
	Revision                        int64
	Keys, History, Leases, Accounts []string
	Members                         []string
}

func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		require.NoError(t, err)
		return value
	}
}

// serving returns root's client once a member that was just started serves linearizable reads.
func (c *cluster) serving(m *member) *clientv3.Client {
	testcluster.Eventually(c, func(ctx context.Context) error {
		select {
		case <-m.exited:
			c.Fatalf("%s has exited", m.name)
		default:
		}
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		cli, err := clientv3.New(clientv3.Config{
			Context: ctx, Endpoints: []string{m.clientURL}, TLS: c.secure, Username: "root", Password: "root", Logger: zap.NewNop(),
			DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
				Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1, MaxDelay: 50 * time.Millisecond}, MinConnectTimeout: time.Second,
			})},
		})
		if err != nil {
			return err
		}
		defer cli.Close()
		_, err = cli.Get(ctx, "started")
		return err
	})
	return c.client("root", m)
}

// readState reads a store whose history begins at a revision.
func readState(t *testing.T, cli *clientv3.Client, compacted int64) (s state) {
	ctx := testcluster.Context(t)
	all := must(cli.Get(ctx, "", clientv3.WithPrefix()))(t)
	s.ClusterID, s.Revision = all.Header.ClusterId, all.Header.Revision
	describe := func(kv *mvccpb.KeyValue) string {
		return fmt.Sprintf("%s=%s created %d, modified %d, version %d, lease %x", kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease)
	}
	for _, kv := range all.Kvs {
		s.Keys = append(s.Keys, describe(kv))
	}
	_, err := cli.Get(ctx, "started", clientv3.WithRev(compacted-1))
	require.ErrorIs(t, err, rpctypes.ErrCompacted)
	events := cli.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(compacted))
	for seen := int64(0); seen < s.Revision; {
		batch, ok := <-events
		require.True(t, ok, "the history ends at revision %d of %d", seen, s.Revision)
		require.NoError(t, batch.Err())
		for _, e := range batch.Events {
			s.History, seen = append(s.History, fmt.Sprint(e.Kv.ModRevision, " ", e.Type, " ", describe(e.Kv))), e.Kv.ModRevision
		}
	}
	for _, l := range must(cli.Leases(ctx))(t).Leases {
		lease := must(cli.TimeToLive(ctx, l.ID, clientv3.WithAttachedKeys()))(t)
		slices.SortFunc(lease.Keys, slices.Compare)
		s.Leases = append(s.Leases, fmt.Sprintf("%x of %d s with %s", l.ID, lease.GrantedTTL, lease.Keys))
	}
	for _, user := range must(cli.UserList(ctx))(t).Users {
		s.Accounts = append(s.Accounts, fmt.Sprint("user ", user, must(cli.UserGet(ctx, user))(t).Roles))
	}
	for _, role := range must(cli.RoleList(ctx))(t).Roles {
		s.Accounts = append(s.Accounts, fmt.Sprint("role ", role, must(cli.RoleGet(ctx, role))(t).Perm))
	}
	for _, m := range must(cli.MemberList(ctx))(t).Members {
		s.Members = append(s.Members, fmt.Sprintf("%x %s %s", m.ID, m.Name, m.PeerURLs))
	}
	slices.Sort(s.Leases)
	slices.Sort(s.Members)
	return s
}
