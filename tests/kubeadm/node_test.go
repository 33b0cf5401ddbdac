package kubeadm

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/docpage"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

const (
	// initialCluster repeats the value in kubeadm.yaml.
	initialCluster = "node=https://10.99.0.1:2380,m2=https://10.99.0.1:22380,m3=https://10.99.0.1:32380"
	logDir         = "/run/node/log"
	// The images of both tags hold the same kvd.
	firstTag, nextTag = "3.7.0-kvd.1", "3.7.0-kvd.2"
	// stepTimeout is generous, because the kubelet may wait for the API server several times.
	stepTimeout = 3 * time.Minute
	// pollInterval is long, because a poll starts programs that take CPU time from the cluster.
	pollInterval = 500 * time.Millisecond
)

// machine is the place of one member, where an operator runs commands.
type machine struct {
	t                      *testing.T
	name, peerURL, dataDir string
	// exports precedes all commands.
	exports string
}

// try runs commands, and returns their output. A file takes the output, because the commands may
// leave a process behind.
func (m *machine) try(commands string) (string, error) {
	out, err := os.CreateTemp("/run/node", "output")
	require.NoError(m.t, err)
	defer out.Close()
	cmd := exec.CommandContext(testcluster.Within(m.t, stepTimeout), "bash", "-eu", "-o", "pipefail", "-c", m.exports+commands)
	cmd.Dir, cmd.Stdout, cmd.Stderr = "/run/node", out, out
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "KUBECONFIG=" + os.Getenv("KUBECONFIG"), "HOME=/run/node"}
	failure := cmd.Run()
	text, err := os.ReadFile(out.Name())
	require.NoError(m.t, err)
	if failure != nil {
		return "", fmt.Errorf("%s\n%s%w", commands, text, failure)
	}
	return string(text), nil
}

func (m *machine) run(commands string) string {
	m.t.Helper()
	out, err := m.try(commands)
	require.NoError(m.t, err)
	return out
}

// await runs commands until they succeed.
func (m *machine) await(commands string) (out string) {
	m.t.Helper()
	require.NoError(m.t, probe.Until(testcluster.Within(m.t, stepTimeout), pollInterval, func(context.Context) (err error) {
		out, err = m.try(commands)
		return err
	}))
	return out
}

func readPage(t *testing.T, name string) *docpage.Page {
	t.Helper()
	content, err := os.ReadFile(filepath.Join("docs", name))
	require.NoError(t, err)
	return docpage.Parse(string(content))
}

// block returns the page's commands that contain text, with this machine's values.
func (m *machine) block(page *docpage.Page, text string) string {
	m.t.Helper()
	return strings.NewReplacer(
		"REGISTRY/etcd:TAG", "localhost/kvd/etcd:"+firstTag, "NODE", m.name, "/var/lib/etcd", m.dataDir,
		"m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380,m3=https://10.0.0.3:2380", initialCluster,
		"--name m1", "--name "+m.name, "https://10.0.0.1:2380", m.peerURL,
		// The preflight checks would pull images.
		"apply VERSION", "apply $(kubeadm version -o short) --yes --ignore-preflight-errors=all",
	).Replace(page.Block(m.t, text))
}

func (m *machine) follow(page *docpage.Page, text string) string {
	m.t.Helper()
	return m.run(m.block(page, text))
}

// member is a member outside Kubernetes. It shares the node's address and certificates.
type member struct {
	*machine
	clientURL string
	process   *cluster.Process
}

func newMember(t *testing.T, number int) *member {
	name, url := fmt.Sprintf("m%d", number), fmt.Sprintf("https://10.99.0.1:%d", number)
	return &member{machine: &machine{t: t, name: name, peerURL: url + "2380", dataDir: "/var/lib/" + name}, clientURL: url + "2379"}
}

// start replaces the member's process with the program etcd or kvd.
func (m *member) start(program string) {
	m.kill()
	const pki = "/etc/kubernetes/pki/etcd/"
	args := []string{
		"--name=" + m.name, "--data-dir=" + m.dataDir, "--initial-cluster=" + initialCluster,
		"--listen-client-urls=" + m.clientURL, "--advertise-client-urls=" + m.clientURL,
		"--listen-peer-urls=" + m.peerURL, "--initial-advertise-peer-urls=" + m.peerURL,
		"--cert-file=" + pki + "server.crt", "--key-file=" + pki + "server.key", "--trusted-ca-file=" + pki + "ca.crt", "--client-cert-auth",
		"--peer-cert-file=" + pki + "peer.crt", "--peer-key-file=" + pki + "peer.key", "--peer-trusted-ca-file=" + pki + "ca.crt", "--peer-client-cert-auth",
		"--snapshot-count=10000", "--watch-progress-notify-interval=5s",
	}
	if program == "kvd" {
		args = append(args, "--adopt-etcd")
	}
	path, err := exec.LookPath(program)
	require.NoError(m.t, err)
	log, err := os.OpenFile(m.log(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	require.NoError(m.t, err)
	defer log.Close()
	m.process, err = cluster.StartProcess(cluster.ProcessOptions{Path: path, Args: args, Log: log})
	require.NoError(m.t, err)
}

func (m *member) log() string { return filepath.Join(logDir, m.name+".log") }

func (m *member) kill() {
	if m.process != nil {
		_ = m.process.Signal(syscall.SIGKILL) // it may have exited already
		<-m.process.Exited()
	}
}
