package adopt

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/adopt/etcddir"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// eachRelease runs a test with the binary of each etcd release.
func eachRelease(t *testing.T, test func(t *testing.T, release string)) {
	t.Parallel()
	for _, release := range testcluster.EtcdReleases {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			test(t, release)
		})
	}
}

type layout struct {
	members     int
	tls, walDir bool
	flags       []string
}

// cluster is a set of members that run etcd or kvd, with the same flags for both.
type cluster struct {
	*testing.T
	layout
	// tool restores snapshots.
	etcd, tool string
	secure     *tls.Config
	members    []*member
}

type member struct {
	name, dir, clientURL, peerURL string
	process                       *exec.Cmd
	exited                        chan struct{}
	// log is the path of the latest process's output.
	log string
}

// startEtcd starts a cluster, and waits until it has decided its version.
func startEtcd(t *testing.T, release string, l layout) *cluster {
	c := &cluster{T: t, layout: l}
	c.etcd, c.tool = testcluster.EtcdRelease(t, release)
	scheme := "http://"
	if l.tls {
		scheme = "https://"
		c.enableTLS()
	}
	var initial []string
	for i := range l.members {
		m := &member{name: fmt.Sprint("m", i), dir: t.TempDir(), clientURL: scheme + testutil.LoopbackAddress(t), peerURL: scheme + testutil.LoopbackAddress(t)}
		c.members, initial = append(c.members, m), append(initial, m.name+"="+m.peerURL)
	}
	c.flags = slices.Concat(c.flags, []string{"--initial-cluster=" + strings.Join(initial, ","), "--bcrypt-cost=4"})
	c.runEtcd(c.members...)
	c.awaitConvertible()
	return c
}

// awaitConvertible waits until no member's files have an obstacle.
func (c *cluster) awaitConvertible() {
	for _, m := range c.members {
		testcluster.Eventually(c, func(ctx context.Context) error {
			info, err := etcddir.Inspect(ctx, c.paths(m))
			if err != nil {
				return err
			}
			if info.Err() != nil {
				// etcd syncs the WAL only when it appends.
				_, _ = c.client("", m).Put(ctx, "started", "") // the next attempt repeats it
			}
			return info.Err()
		})
	}
}

func (c *cluster) enableTLS() {
	ca := testutil.NewCA(c, "ca")
	cert := ca.Issue(c, "root", "127.0.0.1")
	dir := c.TempDir()
	info := transport.TLSInfo{TrustedCAFile: filepath.Join(dir, "ca.crt"), CertFile: filepath.Join(dir, "m.crt"), KeyFile: filepath.Join(dir, "m.key")}
	for file, content := range map[string][]byte{info.TrustedCAFile: ca.PEM, info.CertFile: cert.PEM, info.KeyFile: cert.KeyPEM} {
		require.NoError(c, os.WriteFile(file, content, 0o600))
	}
	for _, port := range []string{"--", "--peer-"} {
		c.flags = slices.Concat(c.flags, []string{
			port + "client-cert-auth", port + "trusted-ca-file=" + info.TrustedCAFile, port + "cert-file=" + info.CertFile, port + "key-file=" + info.KeyFile,
		})
	}
	var err error
	c.secure, err = info.ClientConfig()
	require.NoError(c, err)
}

func (c *cluster) paths(m *member) etcddir.Paths {
	p := etcddir.Paths{Member: filepath.Join(m.dir, "data", "member")}
	if c.walDir {
		p.WAL = filepath.Join(m.dir, "wal")
	}
	return p
}

func (c *cluster) args(m *member) []string {
	args := []string{
		"--name=" + m.name, "--data-dir=" + filepath.Join(m.dir, "data"), "--listen-client-urls=" + m.clientURL,
		"--advertise-client-urls=" + m.clientURL, "--listen-peer-urls=" + m.peerURL, "--initial-advertise-peer-urls=" + m.peerURL,
	}
	if c.walDir {
		args = append(args, "--wal-dir="+c.paths(m).WAL)
	}
	return append(args, c.flags...)
}

func (c *cluster) runEtcd(members ...*member) {
	for _, m := range members {
		c.run(m, c.etcd)
	}
}

func (c *cluster) runKvd(members ...*member) {
	for _, m := range members {
		c.run(m, testcluster.Kvd.Path(c), "--adopt-etcd")
	}
}

func (c *cluster) run(m *member, program string, flags ...string) {
	log, err := os.Create(filepath.Join(c.TempDir(), "log"))
	require.NoError(c, err)
	defer log.Close()
	process, exited := exec.Command(program, append(c.args(m), flags...)...), make(chan struct{})
	process.Stdout, process.Stderr = log, log
	require.NoError(c, process.Start())
	m.process, m.exited, m.log = process, exited, log.Name()
	go func() {
		defer close(exited)
		_ = process.Wait() // tests end their members with signals
	}()
	c.Cleanup(func() {
		_ = process.Process.Kill() // it may have exited
		<-exited
		if content, err := os.ReadFile(log.Name()); c.Failed() && err == nil {
			c.Logf("end of the log of %s on %s:\n%s", filepath.Base(program), m.name, content[max(0, len(content)-3000):])
		}
	})
}

// signal sends a signal to members, and waits until they have exited.
func (c *cluster) signal(signal syscall.Signal, members ...*member) {
	for _, m := range members {
		require.NoError(c, m.process.Process.Signal(signal))
	}
	for _, m := range members {
		select {
		case <-m.exited:
		case <-testcluster.Context(c).Done():
			c.Fatalf("%s does not exit", m.name)
		}
	}
}

// client connects to the given members, or to all. A user's password is the user's name.
func (c *cluster) client(user string, members ...*member) *clientv3.Client {
	config := clientv3.Config{TLS: c.secure, Username: user, Password: user, DialTimeout: testcluster.Timeout}
	if len(members) == 0 {
		members = c.members
	}
	for _, m := range members {
		config.Endpoints = append(config.Endpoints, m.clientURL)
	}
	return testcluster.Dial(c, config)
}

// copyOf returns a stopped member with the same addresses and a copy of the files.
func (c *cluster) copyOf(m *member) *member {
	copied := *m
	copied.dir = c.TempDir()
	out, err := exec.Command("cp", "-a", m.dir+"/.", copied.dir).CombinedOutput()
	require.NoError(c, err, "%s", out)
	return &copied
}

// hashes returns the hash of every file below a directory.
func hashes(t *testing.T, dir string) map[string][sha256.Size]byte {
	sums, root := map[string][sha256.Size]byte{}, os.DirFS(dir)
	require.NoError(t, fs.WalkDir(root, ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		content, err := fs.ReadFile(root, name)
		sums[name] = sha256.Sum256(content)
		return err
	}))
	return sums
}
