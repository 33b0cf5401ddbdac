package operator

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/traffic"
)

const (
	// least and most are the minimum and maximum number of members in the cluster.
	least, most = 3, 5
	// adviceTimeout limits each wait of the operator.
	adviceTimeout = 2 * time.Minute
	// pollEvery is how often the operator checks a condition while waiting for it.
	pollEvery = 200 * time.Millisecond
	// clients is the number of clients of the host cluster. Each client sends one request every
	// pace.
	clients = 3
	pace    = 20 * time.Millisecond
)

// game is the state of one test round: a cluster, its clients and the simulated operator.
type game struct {
	t    *testing.T
	ctx  context.Context
	seed uint64
	rng  *rand.Rand
	// faults is the number of faults that may occur at the same time.
	faults int
	// kvd is the build under test, and released is that of the last release.
	kvd, released string
	// upgrades is set if the cluster starts with the last release.
	upgrades bool

	cluster *cluster.Cluster
	records map[*cluster.Member]*memberRecord
	certs   *cluster.Certs // nil without TLS
	disk    *cluster.Disk  // the first member's own; nil where it has none
	desk    *desk
	conns   []*clientv3.Client
	company *traffic.Company
	cargo   *traffic.Cargo
	tenants []*tenant
	began   time.Time
	// advised records when the operator last ran each command that kvctl status recommended.
	advised map[string]time.Time
	// background runs faults while the operator does something else.
	background sync.WaitGroup

	mu struct {
		sync.Mutex
		lines []string
		// ends holds the IDs of the processes that are expected to exit. strays holds an error for
		// each unexpected exit.
		ends   map[int]bool
		strays []error
		// outdated has the members that failed to start because their --initial-cluster was out of
		// date.
		outdated map[*cluster.Member]bool
	}
}

// memberRecord is the operator's record of a member.
type memberRecord struct {
	// taken is set if the member was added to the cluster.
	taken bool
	// wiped is set if the member has lost its data directory.
	wiped bool
	// args are the member's clustering flags, and ports are its tenant ports.
	args  []string
	ports []*testutil.Port
}

func name(seed uint64) string { return fmt.Sprint("Seed", seed) }

// newGame chooses the round's parameters from the seed.
func newGame(t *testing.T, seed uint64, kvd, kvctl string) *game {
	g := &game{t: t, ctx: t.Context(), seed: seed, rng: rand.New(rand.NewPCG(seed, 1)), kvd: kvd, faults: *faultsFlag,
		records: map[*cluster.Member]*memberRecord{}, advised: map[string]time.Time{}, began: time.Now()}
	g.mu.ends, g.mu.outdated = map[int]bool{}, map[*cluster.Member]bool{}
	if two := g.rng.IntN(4) == 0; g.faults == 0 {
		g.faults = 1
		if two {
			g.faults = 2
		}
	}
	dir := t.TempDir()
	g.desk = newDesk(dir, kvctl)
	g.desk.note = g.note
	g.desk.endpoints = func() []string {
		var urls []string
		for _, m := range g.taken() {
			urls = append(urls, m.ClientURL)
		}
		return urls
	}
	return g
}

// again returns the command-line flags that reproduce this round.
func (g *game) again() string {
	return fmt.Sprintf("-seed=%d -faults=%d -round=%v -cargo=%d", g.seed, g.faults, *roundFlag, *cargoFlag)
}

// note writes a line of the round's log.
func (g *game) note(format string, args ...any) {
	line := fmt.Sprintf("%9.3f s  ", time.Since(g.began).Seconds()) + fmt.Sprintf(format, args...)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.lines = append(g.mu.lines, line)
	fmt.Fprintln(g.t.Output(), line)
}

// taken returns the members that were added to the cluster.
func (g *game) taken() []*cluster.Member {
	return slices.DeleteFunc(slices.Clone(g.cluster.Members), func(m *cluster.Member) bool { return !g.records[m].taken })
}

// play runs the round. The returned error lists every violated guarantee, and the directory in
// which the logs and the history were saved.
func (g *game) play() error {
	defer g.close()
	err := g.run()
	if err != nil && g.cluster != nil {
		err = g.keep(err)
	}
	return err
}

// run starts a cluster, lets the operator work for a while, and checks the results.
func (g *game) run() error {
	if err := g.lay(); err != nil {
		return err
	}
	for _, m := range g.taken() {
		if err := g.start(m); err != nil {
			return err
		}
	}
	ready, cancel := context.WithTimeout(g.ctx, adviceTimeout)
	defer cancel()
	for _, m := range g.taken() {
		if err := m.WaitReady(ready); err != nil {
			return err
		}
	}
	if err := g.connect(); err != nil {
		return err
	}
	g.note("loading %d MB", *cargoFlag)
	acted := g.cargo.Load(g.ctx, *cargoFlag)
	if acted == nil && g.upgrades {
		acted = g.upgrade()
	}
	if acted == nil {
		acted = g.firstTenants()
	}
	if acted == nil {
		acted = g.act()
	}
	return g.finish(acted)
}

// lay creates the cluster without starting it. It allocates all future members too, so that clients
// know their addresses from the start.
func (g *game) lay() error {
	var bounds []string
	for n := g.rng.IntN(4); n > 0; n-- {
		if at := traffic.Key(1 + g.rng.IntN(traffic.Keys-1)); !slices.Contains(bounds, at) {
			bounds = append(bounds, at)
		}
	}
	slices.Sort(bounds)
	var args []string
	if len(bounds) > 0 {
		args = append(args, "--initial-split-keys="+strings.Join(bounds, ","))
	}
	if g.rng.IntN(2) == 0 {
		// Keep the Raft log short, so that a member that was down needs a snapshot to catch up.
		args = append(args, "--snapshot-count=200", "--snapshot-catchup-entries=20")
	}
	o := cluster.Options{Binary: g.kvd, Members: least, Dir: g.t.TempDir(), Args: args, Token: name(g.seed)}
	if g.rng.IntN(3) == 0 {
		o.Binary, g.upgrades = g.released, true
	}
	if g.rng.IntN(2) == 0 {
		certs, err := cluster.NewCerts(g.t.TempDir())
		if err != nil {
			return err
		}
		g.certs, o.ClientTLS, o.PeerTLS = certs, certs, certs
		g.desk.exports = append(g.desk.exports, "ETCDCTL_CACERT="+certs.CA, "ETCDCTL_CERT="+certs.ClientCert, "ETCDCTL_KEY="+certs.ClientKey)
	}
	g.note("seed %d, %d at once; %s with %q, TLS %t", g.seed, g.faults, o.Binary, args, g.certs != nil)
	c, err := cluster.New(o)
	if err != nil {
		return err
	}
	g.cluster = c
	for len(c.Members) < most {
		if _, err := c.Add(); err != nil {
			return err
		}
	}
	for i, m := range c.Members {
		ports, err := testutil.ReservePorts(maxTenants)
		if err != nil {
			return err
		}
		g.records[m] = &memberRecord{taken: i < least, ports: ports}
	}
	for _, m := range g.taken() {
		g.records[m].args = []string{"--initial-cluster=" + testcluster.InitialCluster(g.taken()...)}
	}
	if g.rng.IntN(2) == 0 && *cargoFlag < 200 { // its disk is small
		if g.disk, err = cluster.NewDisk(g.t.TempDir()); err != nil {
			g.note("no disk can be slow: %v", err)
			g.disk = nil
			return nil
		}
		c.Members[0].DataDir = filepath.Join(g.disk.Mount, "data")
	}
	return nil
}

// connect starts the clients.
func (g *game) connect() error {
	for range clients {
		cli, err := g.cluster.Client()
		if err != nil {
			return err
		}
		g.conns = append(g.conns, cli)
	}
	g.cargo = traffic.NewCargo(g.conns[0], g.seed)
	var err error
	g.note("clients begin; what is said of their requests is told by a clock that starts now")
	g.company, err = traffic.Accompany(g.ctx, g.cluster.Dir, g.conns, g.seed, pace)
	return err
}

// start starts a member and records an unexpected exit.
func (g *game) start(m *cluster.Member) error {
	memberRecord := g.records[m]
	ports := fmt.Sprintf("--tenant-ports=%d-%d", memberRecord.ports[0].Number, memberRecord.ports[maxTenants-1].Number)
	m.SetArgs(append(slices.Clip(memberRecord.args), ports, "--tenant-allow-host-access")...)
	if err := m.Start(); err != nil {
		return err
	}
	p := m.Process()
	go func() {
		<-p.Exited()
		g.mu.Lock()
		defer g.mu.Unlock()
		switch tail := m.LogTail(4 << 10); {
		case g.mu.ends[p.Pid()]:
		case strings.Contains(tail, "member count is unequal"):
			g.mu.outdated[m] = true
		default:
			g.mu.strays = append(g.mu.strays, fmt.Errorf("%s ended by itself (%w); end of its log:\n%s", m.Name, p.Err(), tail))
		}
	}()
	return nil
}

// intend marks a member's next exit as expected.
func (g *game) intend(m *cluster.Member) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.ends[m.Pid()] = true
}

// close stops the members and clients, and releases their ports and disk.
func (g *game) close() {
	g.background.Wait()
	for _, t := range g.tenants {
		t.close()
	}
	if g.company != nil {
		g.company.Close()
	}
	for _, cli := range g.conns {
		_ = cli.Close()
	}
	if g.cluster != nil {
		for _, m := range g.cluster.Members {
			g.intend(m)
		}
		assert.NoError(g.t, g.cluster.Close())
	}
	for _, memberRecord := range g.records {
		for _, port := range memberRecord.ports {
			port.Release()
		}
	}
	if g.disk != nil {
		assert.NoError(g.t, g.disk.Close())
	}
}

// keep saves the steps, the history and the member logs of a failed round in a new directory, and
// adds the directory's path to the error.
func (g *game) keep(err error) error {
	dir, failed := os.MkdirTemp("", fmt.Sprintf("kvd-operator-%d-", g.seed))
	if failed != nil {
		return errors.Join(err, failed)
	}
	g.mu.Lock()
	files := map[string]string{"steps": strings.Join(g.mu.lines, "\n") + "\n", "error": err.Error() + "\n"}
	g.mu.Unlock()
	for _, m := range g.cluster.Members {
		files[m.Name+".log"] = m.Log()
	}
	for name, text := range files {
		failed = errors.Join(failed, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	if g.company != nil {
		failed = errors.Join(failed, g.company.Watchers.Keep(dir))
	}
	for _, t := range g.tenants {
		own := filepath.Join(dir, t.name)
		failed = errors.Join(failed, os.Mkdir(own, 0o700), t.company.Watchers.Keep(own))
	}
	return errors.Join(fmt.Errorf("seed %d failed; steps, history and logs are in %s: %w", g.seed, dir, err), failed)
}
