package upgrade

import (
	"bytes"
	"context"
	"errors"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/version"
)

// The last release begins a migration. kvctl is upgraded first and the standby afterward, each
// during an interrupted cutover. A released member exits if kvctl makes it propose an unknown
// field.
func TestMigrationContinuesAcrossUpgrade(t *testing.T) {
	before, after := released(t, testcluster.LastRelease(t)), today(t)
	source := testcluster.Start(t, cluster.Options{Binary: before.Kvd})
	standby := testcluster.Start(t, cluster.Options{Binary: before.Kvd})
	awaitLevel(t, standby, after.Kvctl, version.Level10)
	ctx, dir, cli := testcluster.Within(t, 3*time.Minute), t.TempDir(), testcluster.Client(t, source)
	put := func(value string) error {
		_, err := cli.Put(ctx, "k", value)
		return err
	}
	// interrupt runs a migrate command, and kills it once the condition holds.
	interrupt := func(kvctl string, when func(context.Context) error, args ...string) {
		cmd := exec.CommandContext(ctx, kvctl, append([]string{"--endpoints", standby.Members[0].ClientURL, "migrate"}, args...)...)
		cmd.Stderr = t.Output()
		require.NoError(t, cmd.Start())
		defer cmd.Wait()
		defer cmd.Process.Kill()
		testcluster.Eventually(t, when)
	}
	copied := func(ctx context.Context) error {
		out, err := standby.Kvctl(ctx, after.Kvctl, "get", "k")
		if err == nil && !bytes.Contains(out, []byte("first")) {
			return errors.New("the standby lacks the key")
		}
		return err
	}
	// A cutover from kvd waits for several seconds after it has raised the fence.
	fenced := func(ctx context.Context) error {
		list, err := cli.AlarmList(ctx)
		if err == nil && len(list.Alarms) == 0 {
			return errors.New("the source has no fence")
		}
		return err
	}
	require.NoError(t, put("first"))
	interrupt(before.Kvctl, copied, "start", "--dir", dir, "--from", source.Members[0].ClientURL)
	interrupt(before.Kvctl, fenced, "switch", "--dir", dir)
	_, err := standby.Kvctl(ctx, after.Kvctl, "migrate", "abort")
	require.NoError(t, err)
	require.NoError(t, put("second"))

	interrupt(after.Kvctl, fenced, "switch", "--dir", dir, "--clients-moved") // the last release cannot reject reads
	require.NoError(t, standby.StopAll(ctx))
	standby.Members[0].SetBinary(after.Kvd)
	require.NoError(t, standby.StartAll(ctx))
	awaitLevel(t, standby, after.Kvctl, version.Settled)
	_, err = standby.Kvctl(ctx, after.Kvctl, "migrate", "switch", "--dir", dir)
	require.NoError(t, err)

	require.ErrorIs(t, put("third"), rpctypes.ErrCorrupt)
	got, err := testcluster.Client(t, standby).Get(ctx, "k")
	require.NoError(t, err)
	require.Len(t, got.Kvs, 1)
	require.Equal(t, "second", string(got.Kvs[0].Value))
}
