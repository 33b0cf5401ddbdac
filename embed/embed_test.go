package embed

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/testutil"
)

// testTimeout limits each wait. Only a failing test waits this long.
const testTimeout = time.Minute

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

// started starts a member, and closes it when the test ends.
func started(t *testing.T, c Config) *Member {
	t.Helper()
	m, err := Start(c)
	require.NoError(t, err)
	t.Cleanup(m.Close)
	return m
}

func awaitReady(t *testing.T, m *Member) {
	t.Helper()
	select {
	case <-m.Ready():
	case <-m.Done():
		t.Fatal(m.Err())
	case <-within(t).Done():
		t.Fatal("the member did not come to serve")
	}
}

func connect(t *testing.T, m *Member) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: m.Endpoints(), Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// Data survives a restart, although the member chooses new ports.
func TestRestartOnNewPortsKeepsData(t *testing.T) {
	c := Config{DataDir: t.TempDir(), Flags: []string{"--name=own"}}
	m := started(t, c)
	awaitReady(t, m)
	_, err := connect(t, m).Put(within(t), "key", "value")
	require.NoError(t, err)
	require.NoError(t, m.Err())
	m.Close()
	m.Close()
	<-m.Done()
	require.NoError(t, m.Err())

	m = started(t, c)
	awaitReady(t, m)
	got, err := connect(t, m).Get(within(t), "key")
	require.NoError(t, err)
	require.Len(t, got.Kvs, 1)
	require.Equal(t, "value", string(got.Kvs[0].Value))
}

// Start does not wait for quorum, so one goroutine can start all members of a cluster.
func TestTwoMembersInOneProcessFormACluster(t *testing.T) {
	a, b := testutil.LoopbackAddress(t), testutil.LoopbackAddress(t)
	var members []*Member
	for name, peer := range map[string]string{"a": a, "b": b} {
		url := "http://" + peer
		members = append(members, started(t, Config{DataDir: t.TempDir(), Flags: []string{
			"--name", name, "--listen-peer-urls", url, "--initial-advertise-peer-urls", url,
			"--initial-cluster", fmt.Sprintf("a=http://%s,b=http://%s", a, b),
		}}))
	}
	for _, m := range members {
		awaitReady(t, m)
	}
	list, err := connect(t, members[0]).MemberList(within(t))
	require.NoError(t, err)
	require.Len(t, list.Members, 2)
}

func TestCloseStopsMemberThatIsWaitingForQuorum(t *testing.T) {
	peer := "http://" + testutil.LoopbackAddress(t)
	m := started(t, Config{DataDir: t.TempDir(), Flags: []string{
		"--name=a", "--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer,
		"--initial-cluster=a=" + peer + ",b=http://" + testutil.LoopbackAddress(t), // member b never starts
	}})
	m.Close()
	require.NoError(t, m.Err())
	select {
	case <-m.Ready():
		t.Error("a member without its majority calls itself ready")
	default:
	}
}

func TestStartupErrorsAreReported(t *testing.T) {
	file := filepath.Join(t.TempDir(), "kvd.yaml")
	require.NoError(t, os.WriteFile(file, []byte("name: own\n"), 0o600))
	for _, wrong := range []struct {
		config Config
		want   string
	}{
		{Config{}, "DataDir is empty"},
		{Config{DataDir: t.TempDir(), Flags: []string{"--no-such-flag"}}, "no-such-flag"},
		{Config{DataDir: t.TempDir(), Flags: []string{"--version"}}, "must not request the help or the version"},
		{Config{DataDir: t.TempDir(), Flags: []string{"--config-file=" + file}}, "must not specify a configuration file"},
		{Config{DataDir: t.TempDir(), Flags: []string{"--election-timeout=100", "--heartbeat-interval=100"}}, "at least as 5 times"},
		{Config{DataDir: t.TempDir(), Flags: []string{"--peer-cert-file=/nonexistent", "--peer-key-file=/nonexistent",
			"--listen-peer-urls=https://127.0.0.1:0"}}, "/nonexistent"},
	} {
		m, err := Start(wrong.config)
		require.ErrorContains(t, err, wrong.want)
		require.Nil(t, m)
	}

	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	url := "http://" + taken.Addr().String()
	m := started(t, Config{DataDir: t.TempDir(), Flags: []string{"--listen-client-urls=" + url, "--advertise-client-urls=" + url}})
	require.Equal(t, []string{url}, m.Endpoints())
	select {
	case <-m.Done():
		require.ErrorContains(t, m.Err(), "address already in use")
	case <-within(t).Done():
		t.Fatal("a member without its port goes on")
	}
}
