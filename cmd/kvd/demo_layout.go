package main

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"al.essio.dev/pkg/shellescape"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/netutil"
)

// demoFile is the file in the demo's directory that stores its demoLayout.
const demoFile = "demo.json"

// demoTenants is the number of tenant ports of each demo member.
const demoTenants = 10

// demoLayout holds the directory and ports of a demo's members. Its exported fields are stored in
// demoFile, because a restarted demo must use the names and ports that the cluster knows.
type demoLayout struct {
	// Token distinguishes this cluster from earlier ones on the same ports.
	Token   string      `json:"token"`
	Members []demoPlace `json:"members"`

	dir       string
	temporary bool
}

// demoPlace is one member's name and ports.
type demoPlace struct {
	Name       string `json:"name"`
	ClientPort int    `json:"client_port"`
	PeerPort   int    `json:"peer_port"`
	// TenantPort is the member's first tenant port, or 0 if an older release created the demo.
	TenantPort int `json:"tenant_port,omitempty"`
}

func (p demoPlace) clientAddress() string { return fmt.Sprintf("127.0.0.1:%d", p.ClientPort) }
func (p demoPlace) peerAddress() string   { return fmt.Sprintf("127.0.0.1:%d", p.PeerPort) }

// openDemoLayout loads the demo in dir, or creates a new one there. If dir is "", it uses a
// temporary directory.
func openDemoLayout(dir string) (*demoLayout, error) {
	if dir == "" {
		dir, err := os.MkdirTemp("", "kvd-demo-")
		if err != nil {
			return nil, err
		}
		l, err := newDemoLayout(dir)
		if err != nil {
			return nil, errors.Join(err, os.RemoveAll(dir))
		}
		l.temporary = true
		return l, nil
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	path := filepath.Join(dir, demoFile)
	content, err := os.ReadFile(path)
	switch {
	case err == nil:
		return loadDemoLayout(dir, path, content)
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	if len(entries) > 0 {
		return nil, fmt.Errorf(
			"the directory %q contains files that do not belong to a demo, such as %q: use a new or empty directory",
			dir, entries[0].Name())
	}
	l, err := newDemoLayout(dir)
	if err != nil {
		return nil, err
	}
	content, err = json.MarshalIndent(l, "", "  ")
	if err != nil {
		return nil, err
	}
	return l, diskutil.WriteAtomically(path, append(content, '\n'))
}

// loadDemoLayout parses the layout of an earlier demo, and checks that its ports are free.
func loadDemoLayout(dir, path string, content []byte) (*demoLayout, error) {
	l := &demoLayout{dir: dir}
	if err := json.Unmarshal(content, l); err != nil {
		return nil, fmt.Errorf("reading %q: %w", path, err)
	}
	if len(l.Members) == 0 {
		return nil, fmt.Errorf("reading %q: it lists no members", path)
	}
	for _, m := range l.Members {
		if m.Name == "" || m.Name != filepath.Base(m.Name) || strings.ContainsAny(m.Name, ",=") {
			return nil, fmt.Errorf("reading %q: invalid member name %q", path, m.Name)
		}
		for _, address := range []string{m.clientAddress(), m.peerAddress()} {
			listener, err := net.Listen("tcp", address)
			if err != nil {
				return nil, fmt.Errorf("member %s of the demo in %q cannot listen on %s again: %w (is that demo still running?)",
					m.Name, dir, address, err)
			}
			if err := listener.Close(); err != nil {
				return nil, err
			}
		}
	}
	return l, nil
}

// newDemoLayout chooses the ports for a new demo. It prefers the ports that etcd and its examples
// use, so that the first member listens on the clients' default endpoint if that is free.
func newDemoLayout(dir string) (*demoLayout, error) {
	ports, err := netutil.FindFreePorts(2379, 2380, 12379, 12380, 22379, 22380)
	if err != nil {
		return nil, err
	}
	row, err := freePortRange(3*demoTenants, ports)
	if err != nil {
		return nil, err
	}
	l := &demoLayout{Token: "demo-" + rand.Text(), dir: dir}
	for i := range 3 {
		l.Members = append(l.Members, demoPlace{
			Name: fmt.Sprintf("m%d", i+1), ClientPort: ports[2*i], PeerPort: ports[2*i+1], TenantPort: row + i*demoTenants,
		})
	}
	return l, nil
}

// freePortRange finds n consecutive free ports that are not in the list taken, and returns the
// first. These ports stay unbound until tenants are created, so they would still look free to a
// second demo. The search therefore starts at a random port, which makes a collision unlikely.
func freePortRange(n int, taken []int) (int, error) {
	for range 100 {
		row, err := netutil.FindFreePorts(0)
		if err != nil {
			return 0, err
		}
		for len(row) < n {
			row = append(row, row[0]+len(row))
		}
		wishes := slices.Concat(row, taken)
		found, err := netutil.FindFreePorts(wishes...)
		if err != nil {
			return 0, err
		}
		if slices.Equal(found, wishes) {
			return row[0], nil
		}
	}
	return 0, fmt.Errorf("cannot find %d consecutive free ports on 127.0.0.1 for tenants", n)
}

// close removes the directory if it is a temporary one.
func (l *demoLayout) close() error {
	if !l.temporary {
		return nil
	}
	return os.RemoveAll(l.dir)
}

// args returns a member's command line.
func (l *demoLayout) args(p demoPlace) []string {
	cluster := make([]string, len(l.Members))
	for i, m := range l.Members {
		cluster[i] = m.Name + "=http://" + m.peerAddress()
	}
	client, peer := "http://"+p.clientAddress(), "http://"+p.peerAddress()
	args := []string{
		"--name=" + p.Name, "--data-dir=" + filepath.Join(l.dir, p.Name),
		"--listen-client-urls=" + client, "--advertise-client-urls=" + client,
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer,
		"--initial-cluster=" + strings.Join(cluster, ","), "--initial-cluster-token=" + l.Token,
	}
	if p.TenantPort != 0 {
		args = append(args, fmt.Sprintf("--tenant-ports=%d-%d", p.TenantPort, p.TenantPort+demoTenants-1))
	}
	return args
}

// clientDir returns the directory that contains kvctl: kvd's own directory if kvctl is there, or
// else the one found on PATH, or "" if there is none. The demo prints the directory even if it is
// on PATH, because the user's other terminal may have a different PATH.
func clientDir(kvd string) string {
	if _, err := os.Stat(filepath.Join(filepath.Dir(kvd), "kvctl")); err == nil {
		return filepath.Dir(kvd)
	}
	if found, err := exec.LookPath("kvctl"); err == nil {
		return filepath.Dir(found)
	}
	return ""
}

// shellQuote quotes a path as one shell word. A path with control characters is formatted as a Go
// string instead, so that they do not reach the terminal.
func shellQuote(path string) string {
	if strings.IndexFunc(path, func(r rune) bool { return !strconv.IsPrint(r) }) >= 0 {
		return strconv.Quote(path)
	}
	return shellescape.Quote(path)
}
