package tenant

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ports holds the dedicated ports of the tenants. Every host listens on all of them.
type ports struct {
	door *Door

	mu     sync.Mutex
	closed bool
	// open holds the tenants' ports. The key is a port's position in the --tenant-ports range.
	open map[uint32]*port
}

// port is the dedicated port of one tenant, on all listen addresses.
type port struct {
	// tenant owns the port. It is guarded by ports.mu.
	tenant    *kvdpb.Tenant
	listening []*clientport.Port
	// failure is why the port is not open.
	failure error
}

// follow opens and closes ports to match the tenants' records. The supervisor calls it with its
// lock held.
func (p *ports) follow(tenants []*kvdpb.Tenant) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return
	}
	p.recordLocked(tenants)
	before := p.open
	p.open = make(map[uint32]*port, len(before))
	for _, t := range tenants {
		if t.Port == 0 || t.State != kvdpb.Tenant_SERVING {
			continue
		}
		one := before[t.Port]
		delete(before, t.Port)
		if one == nil {
			one = &port{}
		}
		first := one.tenant == nil
		p.open[t.Port], one.tenant = one, t
		if first && p.listenLocked(one) != nil {
			p.door.cfg.Logger.Warn("failed to open a tenant's port", zap.String("tenant", t.Name), zap.Error(one.failure))
		}
	}
	closePorts(before)
}

// recordLocked adds the tenants' ports to the ledger, except those that stay closed because of a
// conflict.
func (p *ports) recordLocked(tenants []*kvdpb.Tenant) {
	tenants = slices.DeleteFunc(slices.Clone(tenants), func(t *kvdpb.Tenant) bool { return p.conflictLocked(t) != nil })
	// The ports are opened even if the ledger cannot be written, for example because the disk is
	// full. The next change of any tenant tries to record them again.
	if err := p.door.cfg.Ports.record(tenants); err != nil {
		p.door.cfg.Logger.Warn("failed to record the tenants' ports", zap.Error(err))
	}
}

// conflictLocked returns an error if t's port is not in this host's ledger yet, and belongs to a
// different tenant on another host. This host may have replaced one with the same address, so the
// other hosts' ranges are the only evidence of which ports the clients use.
//
// If the ledger is empty, a conflict of any port keeps all ports closed. A port that was recorded
// with the wrong range would make the host reject the corrected range.
func (p *ports) conflictLocked(t *kvdpb.Tenant) error {
	cfg := p.door.cfg
	number, v := uint32(cfg.Flags.Tenants.Port(t.Port)), cfg.HostCluster.View()
	if number == 0 || cfg.Ports.firstPorts[int(number)] != 0 {
		return nil
	}
	for _, h := range p.door.supervisor.hosts.all() {
		if h.FirstTenantPort == 0 || int(h.FirstTenantPort) == cfg.Flags.Tenants.FirstPort || v.Member(h.MemberId) == nil {
			continue
		}
		conflict, position := uint32(0), number-h.FirstTenantPort+1
		if number >= h.FirstTenantPort && position <= h.TenantPorts &&
			slices.ContainsFunc(v.Tenants(), func(other *kvdpb.Tenant) bool { return other.Port == position }) {
			conflict = number
		} else if len(cfg.Ports.firstPorts) == 0 {
			conflict, _, _ = ambiguousPort(v.Tenants(), []*kvdpb.HostFacts{cfg.facts(), h})
		}
		if conflict != 0 {
			return fmt.Errorf("port %d belongs to another tenant on %s: start --tenant-ports at the same port on all members",
				conflict, safety.Name(v, h.MemberId))
		}
	}
	return nil
}

// retry opens the ports that have failed to open.
func (p *ports) retry() {
	p.mu.Lock()
	defer p.mu.Unlock()
	opened := false
	for _, one := range p.open {
		if one.failure != nil && p.listenLocked(one) == nil { // ports.follow logged the first failure
			opened = true
		}
	}
	if opened {
		p.recordLocked(p.door.cfg.HostCluster.View().Tenants())
	}
}

func (p *ports) listenLocked(one *port) error {
	cfg := p.door.cfg
	number := cfg.Flags.Tenants.Port(one.tenant.Port)
	if number == 0 {
		one.failure = fmt.Errorf("the tenant needs position %d in --tenant-ports, but this member has only %d ports",
			one.tenant.Port, cfg.Flags.Tenants.Ports())
		return one.failure
	}
	if one.failure = p.conflictLocked(one.tenant); one.failure != nil {
		return one.failure
	}
	listeners, err := cfg.Flags.ListenTenant(number)
	one.failure = err
	for _, l := range listeners {
		c := clientport.Config{
			// The GRPC and HTTP listeners never receive a connection, because the Divert function
			// below handles every connection. They are set only so that the port detects whether a
			// connection carries gRPC or HTTP.
			GRPC: clientport.NewConns(l.Addr()), HTTP: clientport.NewConns(l.Addr()),
			Listener: cfg.LimitListener(l.Listener), Plain: l.Either, Logger: cfg.Logger,
			Divert: func(string) clientport.Destination {
				p.mu.Lock()
				defer p.mu.Unlock()
				return &connHandler{p.door, one.tenant}
			},
		}
		if l.Secure() {
			c.TLS = cfg.TLS
		}
		listening := clientport.New(c)
		one.listening = append(one.listening, listening)
		p.door.begin(func() {
			if err := listening.Serve(); err != nil {
				cfg.Logger.Error("a tenant's port stopped serving", zap.Stringer("address", l.Addr()), zap.Error(err))
			}
		})
	}
	return err
}

// failure returns why a tenant's port is not open. It is nil if the port is open or there is none.
func (p *ports) failure(t *kvdpb.Tenant) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if one := p.open[t.Port]; one != nil && one.failure != nil {
		return fmt.Errorf("its port is not open: %w", one.failure)
	}
	return nil
}

func (p *ports) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	closePorts(p.open)
	p.closed, p.open = true, nil
}

func closePorts(all map[uint32]*port) {
	for _, one := range all {
		for _, listening := range one.listening {
			_ = listening.Close() // the listener is discarded
		}
	}
}

// ledgerName is the file of a PortLedger in the data directory. It may be missing, and older
// releases ignore it.
const ledgerName = "tenant-ports.json"

// PortLedger remembers on disk which ports this host has given to tenants. A tenant's record stores
// only a position in the --tenant-ports range, so changing the start of that range would shift
// tenants onto each other's ports. The ledger detects this.
type PortLedger struct {
	path  string
	flags *config.Tenants
	// firstPorts has an entry for each port that was given to a tenant. The value is the first port
	// of the --tenant-ports range at that time.
	firstPorts map[int]int
}

// OpenPortLedger reads the record of tenant ports in a data directory. It fails if the current
// --tenant-ports would give a previously used port to a different tenant.
func OpenPortLedger(dataDir string, flags *config.Tenants) (*PortLedger, error) {
	l := &PortLedger{path: filepath.Join(dataDir, ledgerName), flags: flags}
	text, err := os.ReadFile(l.path)
	if flags.Ports() == 0 || errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &l.firstPorts)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read %s: %w; make sure that --tenant-ports starts at the same port as before, and delete the file",
			l.path, err)
	}
	for _, port := range slices.Sorted(maps.Keys(l.firstPorts)) {
		if first := l.firstPorts[port]; first != flags.FirstPort && port >= flags.FirstPort && port <= flags.LastPort {
			return nil, fmt.Errorf("--tenant-ports %d-%d would send the clients of port %d to another tenant, because the range used to "+
				"start at %d: keep that first port and raise the last one. If no client uses the old ports anymore, delete %s",
				flags.FirstPort, flags.LastPort, port, first, l.path)
		}
	}
	return l, nil
}

// missing reports whether the host has tenant ports, but no ledger file yet.
func (l *PortLedger) missing() bool { return l.flags.Ports() > 0 && l.firstPorts == nil }

// record adds the ports of the given tenants. It writes the file only if a port is new, or the
// file is missing.
func (l *PortLedger) record(tenants []*kvdpb.Tenant) error {
	next := map[int]int{}
	for _, t := range tenants {
		if port := l.flags.Port(t.Port); port != 0 && l.firstPorts[port] == 0 {
			next[port] = l.flags.FirstPort
		}
	}
	if len(next) == 0 && !l.missing() {
		return nil
	}
	maps.Copy(next, l.firstPorts)
	text, err := json.Marshal(next)
	if err == nil {
		err = diskutil.WriteAtomically(l.path, text)
	}
	if err == nil {
		l.firstPorts = next
	}
	return err
}
