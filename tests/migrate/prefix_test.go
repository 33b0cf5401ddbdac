package migrate

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
)

// copying runs kvctl migrate copy until it is killed.
func copying(t *testing.T, from, to *cluster.Cluster, args ...string) (kill func()) {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	process, err := cluster.StartProcess(cluster.ProcessOptions{
		Path: binaries.kvctl, Log: log, Args: append([]string{"--endpoints", strings.Join(to.Endpoints(), ","),
			"migrate", "copy", "--from", strings.Join(from.Endpoints(), ",")}, args...),
	})
	require.NoError(t, err)
	return func() {
		_ = process.Signal(kill9)
		<-process.Exited()
		_ = log.Close()
		text, err := os.ReadFile(log.Name())
		require.NoError(t, err)
		require.NotContains(t, string(text), "Error")
	}
}

// values returns the successive values of each key under a prefix, with "-" for a deletion.
func values(all []*mvccpb.Event, prefix string) map[string][]string {
	out := map[string][]string{}
	for _, event := range all {
		name, ok := strings.CutPrefix(string(event.Kv.Key), prefix)
		if !ok {
			continue
		}
		value := "-"
		if event.Type == mvccpb.Event_PUT {
			value = string(event.Kv.Value)
		}
		out[name] = append(out[name], value)
	}
	return out
}

// A prefix is copied from etcd to kvd by a process that is killed repeatedly. Each change arrives
// once.
func TestKeyPrefixCopyResumesAfterBeingKilled(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	from := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	to := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	client, copied := connect(t, from.Endpoints()...), connect(t, to.Endpoints()...)
	for i := range 500 {
		_, err := client.Put(ctx, fmt.Sprintf("app/old/%03d", i), "1")
		require.NoError(t, err)
	}
	lease, err := client.Grant(ctx, 5)
	require.NoError(t, err)
	_, err = client.Put(ctx, "app/leased", "1", clientv3.WithLease(lease.ID))
	require.NoError(t, err)
	_, err = client.KeepAlive(ctx, lease.ID)
	require.NoError(t, err)
	_, err = client.Put(ctx, "other", "1")
	require.NoError(t, err)
	first, err := client.Get(ctx, "app/")
	require.NoError(t, err)

	args := []string{"--prefix", "app/", "--to-prefix", "copy/"}
	kill := copying(t, from, to, args...)
	waitFor(ctx, t, "all old keys are copied", func() bool {
		got, err := copied.Get(ctx, "copy/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err == nil && got.Count >= 501
	})
	stop := writer(ctx, client, "app/steady")
	arrives := func(key string) {
		t.Helper()
		value := fmt.Sprint(time.Now().UnixNano())
		_, err := client.Put(ctx, "app/"+key, value)
		require.NoError(t, err)
		waitFor(ctx, t, "a change arrives", func() bool {
			got, err := copied.Get(ctx, "copy/"+key)
			return err == nil && len(got.Kvs) == 1 && string(got.Kvs[0].Value) == value
		})
	}
	for range 3 {
		arrives("mark")
		kill()
		kill = copying(t, from, to, args...)
	}
	require.Positive(t, stop())
	arrives("last")
	ttl, err := copied.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	require.NoError(t, err)
	require.EqualValues(t, 5, ttl.GrantedTTL)
	require.Len(t, ttl.Keys, 1)
	end, err := client.Get(ctx, "app/")
	require.NoError(t, err)
	there, err := copied.Get(ctx, "copy/")
	require.NoError(t, err)
	want := values(events(ctx, t, client, first.Header.Revision+1, end.Header.Revision), "app/")
	got := values(events(ctx, t, copied, 2, there.Header.Revision), "copy/")
	for name, all := range want {
		require.Equal(t, all, got[name], name)
	}
	require.Len(t, got, len(want)+501)

	// If the source is compacted while the copy is stopped, the next run writes only the keys that
	// differ.
	kill()
	for i := range 100 {
		_, err = client.Delete(ctx, fmt.Sprintf("app/old/%03d", i))
		require.NoError(t, err)
	}
	compact, err := client.Put(ctx, "app/new", "1")
	require.NoError(t, err)
	_, err = client.Compact(ctx, compact.Header.Revision)
	require.NoError(t, err)
	out, err := exec.CommandContext(ctx, binaries.kvctl,
		append([]string{"--endpoints", to.Endpoints()[0], "migrate", "copy", "--finish", "--from", from.Endpoints()[0]}, args...)...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "Copied everything up to revision")
	a, err := client.Get(ctx, "app/", clientv3.WithPrefix())
	require.NoError(t, err)
	b, err := copied.Get(ctx, "copy/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, b.Kvs, len(a.Kvs))
	for i := range a.Kvs {
		require.Equal(t, strings.TrimPrefix(string(a.Kvs[i].Key), "app/"), strings.TrimPrefix(string(b.Kvs[i].Key), "copy/"))
		require.Equal(t, a.Kvs[i].Value, b.Kvs[i].Value)
		if strings.HasPrefix(string(a.Kvs[i].Key), "app/old/") {
			require.EqualValues(t, 1, b.Kvs[i].Version, "%s was written again", b.Kvs[i].Key)
		}
	}

	// A finished copy has no checkpoint, and a new copy refuses to overwrite its keys.
	out, err = exec.CommandContext(ctx, binaries.kvctl,
		append([]string{"--endpoints", to.Endpoints()[0], "migrate", "copy", "--once", "--from", from.Endpoints()[0]}, args...)...).CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "delete them, or choose another prefix")
}
