package insight

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/prototext"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// connectFrom connects to a member from the given local address. If user is not empty, the client
// authenticates as that user.
func (o *fixture) connectFrom(t *testing.T, address string, m *cluster.Member, user string) *clientv3.Client {
	t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(address)}}
	return testcluster.Dial(t, clientv3.Config{
		Endpoints: []string{m.ClientURL}, Username: user, Password: user, DialTimeout: testcluster.Timeout,
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, to string) (net.Conn, error) {
			return dialer.DialContext(ctx, "tcp", to)
		})},
	})
}

// TestKeyHistoryRecordsWhichClientMadeEachChange checks that history names the client or other
// cause of each change, for any member and any number of shards, and after splits, merges and
// restarts.
func TestKeyHistoryRecordsWhichClientMadeEachChange(t *testing.T) {
	o := start(t, cluster.Options{Members: 3, Args: []string{"--unsafe-no-fsync", "--initial-split-keys=/apps/m"}})
	ctx := t.Context()
	versions := func(key string) []*kvdpb.HistoryVersion {
		resp, err := kvdpb.NewHistoryClient(o.cli.ActiveConnection()).Versions(ctx, &kvdpb.HistoryVersionsRequest{Key: []byte(key)})
		require.NoError(t, err)
		return resp.Versions
	}
	newest := func(key string) string {
		w := versions(key)[0].Writer
		return fmt.Sprintf("%s %s %s", w.GetCause(), w.GetUser(), w.GetAddress())
	}
	for _, key := range []string{"/apps/a", "/apps/z"} { // wait until each shard records writers
		require.Eventually(t, func() bool {
			_, err := o.cli.Put(ctx, key, "0")
			return err == nil && newest(key) == "CLIENT  127.0.0.1"
		}, testcluster.Timeout, 50*time.Millisecond)
	}
	for i, m := range o.Members {
		address := fmt.Sprintf("127.0.0.%d", i+2)
		cli := o.connectFrom(t, address, m, "")
		for _, key := range []string{"/apps/a", "/apps/z"} {
			_, err := cli.Put(ctx, key, address)
			require.NoError(t, err)
			require.Equal(t, "CLIENT  "+address, newest(key))
		}
		_, err := cli.Txn(ctx).Then(clientv3.OpPut("/apps/b", address), clientv3.OpPut("/apps/y", address)).Commit()
		require.NoError(t, err)
		require.Equal(t, "CLIENT  "+address, newest("/apps/b"))
		require.Equal(t, "CLIENT  "+address, newest("/apps/y"))
	}

	far := o.connectFrom(t, "127.0.0.9", o.Members[1], "")
	leased := func(key string, ttl int64) clientv3.LeaseID {
		lease, err := far.Grant(ctx, ttl)
		require.NoError(t, err)
		_, err = far.Put(ctx, key, "x", clientv3.WithLease(lease.ID))
		require.NoError(t, err)
		return lease.ID
	}
	leased("/apps/ends", 1)
	_, err := far.Revoke(ctx, leased("/apps/revoked", 60))
	require.NoError(t, err)
	require.Equal(t, "LEASE_REVOKED  127.0.0.9", newest("/apps/revoked"))
	require.Eventually(t, func() bool { return versions("/apps/ends")[0].Deleted }, testcluster.Timeout, 50*time.Millisecond)
	require.Equal(t, "LEASE_ENDED  ", newest("/apps/ends"))

	o.restrict(t, "/apps/a")
	root := o.connectAs(t, "root")
	o.cli = root
	gone, err := o.connectFrom(t, "127.0.0.8", o.Members[2], "root").Delete(ctx, "/apps/a")
	require.NoError(t, err)
	require.Equal(t, "CLIENT root 127.0.0.8", newest("/apps/a"))
	o.run(t, "--user", "root:root", "undo", "/apps/a", "--to-rev", fmt.Sprint(gone.Header.Revision-1), "--yes")
	require.Equal(t, "UNDO root 127.0.0.1", newest("/apps/a"))
	require.Regexp(t, `(?s)WHO +FROM\n.*created .* root \(undo\) +127\.0\.0\.1\n.*deleted +root +127\.0\.0\.8\n.*changed .* 127\.0\.0\.4\n`,
		o.run(t, "--user", "root:root", "history", "/apps/a"))
	require.Contains(t, o.run(t, "--user", "root:root", "history", "/apps/revoked", "-w", "json"), `"cause":"LEASE_REVOKED"`)

	all := func() (text string) {
		for _, key := range []string{"/apps/a", "/apps/b", "/apps/ends", "/apps/revoked", "/apps/y", "/apps/z"} {
			for _, v := range versions(key) {
				// Leave the timestamp out of the comparison. For the newest revision it is only an
				// estimate, which changes until the time of a later revision is recorded.
				v.Moment.UnixMillis = 0
				text += prototext.MarshalOptions{Multiline: true}.Format(v)
			}
		}
		return text
	}
	before := all()
	o.run(t, "--user", "root:root", "shard", "split", "/apps/c")
	require.Equal(t, before, all(), "after a split")
	for range 2 {
		shards, err := o.Shards(ctx, o.kvctl, "--user", "root:root")
		require.NoError(t, err)
		require.Eventually(t, func() bool {
			out, err := o.Kvctl(ctx, o.kvctl, "--user", "root:root", "shard", "merge", fmt.Sprint(shards[0].ID), fmt.Sprint(shards[1].ID))
			if err != nil {
				t.Logf("%v: %s", err, out)
			}
			return err == nil
		}, testcluster.Timeout, time.Second)
		require.Equal(t, before, all(), "after a merge")
	}
	require.NoError(t, o.KillAll())
	for _, m := range o.Members {
		require.NoError(t, m.Start())
	}
	for _, m := range o.Members {
		require.NoError(t, m.WaitReady(ctx))
	}
	require.Eventually(t, func() bool { _, err := root.Get(ctx, "/apps/a"); return err == nil }, testcluster.Timeout, 50*time.Millisecond)
	require.Equal(t, before, all(), "after a crash")
}
