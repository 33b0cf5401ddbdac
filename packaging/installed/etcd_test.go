package installed

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// etcdUnit takes its settings from the same places as the unit of Debian's etcd package.
const etcdUnit = `[Service]
Type=notify
User=etcd
StateDirectory=etcd
Environment=ETCD_NAME=first ETCD_DATA_DIR=/var/lib/etcd
Environment=ETCD_LISTEN_PEER_URLS=http://127.0.0.1:2380 ETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:2380
Environment="DAEMON_ARGS=--listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379"
ExecStart=/usr/bin/etcd $DAEMON_ARGS
Restart=on-abnormal
`

// TestDropInReplacesEtcdServiceAndGoesBack runs the systemd commands of docs/replace-etcd.md.
func TestDropInReplacesEtcdServiceAndGoesBack(t *testing.T) {
	etcd, err := os.ReadFile(made(t, "KVD_TEST_ETCD"))
	require.NoError(t, err)
	m := boot(t, made(t, "KVD_TEST_CLEAN_ROOT"))
	require.NoError(t, os.WriteFile(filepath.Join(m.root, "usr/bin/etcd"), etcd, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(m.root, "etc/systemd/system/etcd.service"), []byte(etcdUnit), 0o644))
	m.must("systemd-sysusers", "--inline", "u etcd")
	m.must("systemctl", "daemon-reload")
	m.must("systemctl", "start", "etcd")
	m.install(made(t, "KVD_TEST_DEB"))
	requireServiceRefused := func() {
		_, err := m.run("systemctl", "restart", "kvd")
		require.Error(t, err)
		require.Equal(t, "failed\n", m.must("systemctl", "show", "--property", "ActiveState", "--value", "kvd"), "systemd must not retry")
	}
	requireServiceRefused()
	m.must("kvctl", "put", "hello", "etcd")
	members := m.must("kvctl", "member", "list")
	follow := func(text string) { m.must("bash", "-euc", block(t, "docs/replace-etcd.md", text)) }

	follow("MainPID")
	follow("install -D")
	require.Eventually(t, func() bool {
		_, err := m.run("kvctl", "shard", "list") // only kvd has shards
		return err == nil
	}, stepTimeout, 200*time.Millisecond)
	m.must("systemctl", "start", "etcd") // waits for the restart
	require.Equal(t, "hello\netcd\n", m.must("kvctl", "get", "hello"))
	require.Equal(t, members, m.must("kvctl", "member", "list"))
	require.NotContains(t, m.must("/usr/bin/etcd", "--version"), "kvd", "etcd's package stays as it is")
	m.must("kvctl", "put", "hello", "kvd")
	m.must("systemctl", "restart", "etcd")
	require.Equal(t, "hello\nkvd\n", m.must("kvctl", "get", "hello"))

	m.must("systemctl", "stop", "etcd")
	requireServiceRefused()
	m.must("runuser", "-u", "etcd", "--", "bash", "-euc", block(t, "docs/replace-etcd.md", "adopt undo"))
	follow("rm /etc/systemd")
	m.must("systemctl", "start", "etcd")
	require.Equal(t, "hello\netcd\n", m.must("kvctl", "get", "hello"))
}

// TestEtcdImageRunsKvdUnderEtcdsNames runs the image as kubeadm does: with the command etcd, on a
// directory that only root may use.
func TestEtcdImageRunsKvdUnderEtcdsNames(t *testing.T) {
	archive := made(t, "KVD_TEST_ETCD_IMAGE")
	e := newEngine(t)
	image, data := e.load(archive), t.TempDir()
	require.NoError(t, os.Chmod(data, 0o700))
	e.must("podman", "run", "--detach", "--name", "one", "--network", "host", "--volume", data+":/var/lib/etcd", image,
		"etcd", "--data-dir=/var/lib/etcd")
	require.Eventually(t, func() bool {
		_, err := e.run("podman", "exec", "one", "etcdctl", "endpoint", "health")
		return err == nil
	}, stepTimeout, 50*time.Millisecond)
	require.FileExists(t, filepath.Join(data, "kvd.json"))
	version := strings.Fields(e.must("podman", "exec", "one", "/usr/local/bin/etcd", "--version"))[2]
	require.Equal(t, "localhost/kvd/etcd:"+version+"-kvd.0.0.1", image)
}
