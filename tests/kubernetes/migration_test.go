package kubernetes

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// move is a migration from etcd to kvd behind a proxy.
type move struct {
	kvctl string
	sides []string
	// URL is the proxy's client URL.
	URL string
}

func newMove(ctx context.Context, t *testing.T) *move {
	t.Helper()
	kvd := testcluster.Kvd.Path(t)
	m := &move{kvctl: testcluster.Kvctl.Path(t)}
	old := testcluster.Start(t, cluster.Options{Binary: testcluster.Etcd.Path(t)})
	next := testcluster.Start(t, cluster.Options{})
	testcluster.AwaitNewestLevel(t, next)
	m.sides = []string{"--from", old.Endpoints()[0], "--endpoints", next.Endpoints()[0]}
	m.URL = "http://" + testutil.LoopbackAddress(t)
	between, err := cluster.StartProcess(cluster.ProcessOptions{
		Path: kvd, Args: []string{"proxy", "--from", old.Endpoints()[0], "--to", next.Endpoints()[0], "--listen-client-urls", m.URL},
	})
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, between.Signal(os.Interrupt))
		<-between.Exited()
		require.NoError(t, between.Err())
	})
	m.await(ctx, t, "from")
	return m
}

// await waits until the proxy forwards requests to the given side of the migration.
func (m *move) await(ctx context.Context, t *testing.T, side string) {
	t.Helper()
	require.NoError(t, probe.Until(ctx, 20*time.Millisecond, func(ctx context.Context) error {
		var now struct {
			Side   string
			Paused bool
		}
		_, body, err := probe.Get(ctx, http.DefaultClient, m.URL+"/proxy?format=json")
		if err == nil && (json.Unmarshal([]byte(body), &now) != nil || now.Side != side || now.Paused) {
			return fmt.Errorf("the proxy does not send requests to side %q: %s", side, body)
		}
		return err
	}))
}

// prepare starts replicating from etcd to kvd, and waits until kvd is following.
func (m *move) prepare(ctx context.Context, t *testing.T) {
	t.Helper()
	feeding := exec.CommandContext(ctx, m.kvctl, append([]string{"migrate", "start", "-w", "json"}, m.sides...)...)
	out, err := feeding.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, feeding.Start())
	following, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		lines, told := bufio.NewScanner(out), false
		for lines.Scan() {
			if !told && strings.Contains(lines.Text(), `"following"`) {
				told = true
				close(following)
			}
		}
	}()
	t.Cleanup(func() {
		<-ended
		_ = feeding.Wait() // it fails once the cutover has superseded it
	})
	select {
	case <-following:
	case <-ended:
		t.Fatal("kvctl migrate start has ended")
	}
}

// carryOut cuts over from etcd to kvd, and waits until the proxy sends requests to kvd.
func (m *move) carryOut(ctx context.Context, t *testing.T) (last int64) {
	t.Helper()
	out, err := exec.CommandContext(ctx, m.kvctl, append([]string{"migrate", "switch", "-w", "json"}, m.sides...)...).Output()
	require.NoError(t, err, "%s", out)
	m.await(ctx, t, "to")
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	var switched struct{ Revision int64 }
	require.NoError(t, json.Unmarshal([]byte(lines[len(lines)-1]), &switched), "%s", out)
	return switched.Revision
}
