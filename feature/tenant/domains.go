package tenant

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func (c *Config) facts() *kvdpb.HostFacts {
	flags := &c.Flags.Tenants
	return &kvdpb.HostFacts{
		MemberId: c.Host, TenantDomain: flags.Domain, TenantPorts: uint32(flags.Ports()), NowUnix: time.Now().Unix(),
		FirstTenantPort: uint32(flags.FirstPort),
	}
}

// hostFlags holds the tenant flags of each host. Hosts exchange them when a host starts, when a
// tenant changes, and on every status request.
type hostFlags struct {
	mu sync.Mutex
	// byHost maps host IDs to flags. Every request to the host cluster reads the map without a
	// lock, so updates replace the map instead of modifying it.
	byHost atomic.Pointer[map[uint64]*kvdpb.HostFacts]
}

func (f *hostFlags) all() map[uint64]*kvdpb.HostFacts {
	if all := f.byHost.Load(); all != nil {
		return *all
	}
	return nil
}

// learn records a host's flags. h may be nil.
func (f *hostFlags) learn(h *kvdpb.HostFacts) {
	if h == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	next := map[uint64]*kvdpb.HostFacts{}
	maps.Copy(next, f.all())
	next[h.MemberId] = h
	f.byHost.Store(&next)
}

// learnOtherHosts learns the other hosts' domains and ports. It must run before the supervisor
// starts and clients connect.
func (t *Tenants) learnOtherHosts() {
	cfg := t.supervisor.cfg
	v := cfg.HostCluster.View()
	if len(v.Tenants()) == 0 {
		return
	}
	// A host with tenants but no ledger was upgraded, or the operator has deleted the ledger to
	// confirm a new range. Such a host keeps all its ports. The supervisor repeats both calls, and
	// reports their errors.
	if cfg.Ports.missing() {
		if stored, _ := Stored(cfg.Dir); len(stored) > 0 {
			_ = cfg.Ports.record(v.Tenants())
		}
	}
	// A new host needs another host's range to check its own, so it retries.
	ctx, cancel := context.WithTimeout(t.supervisor.ctx, hostClusterTimeout)
	defer cancel()
	for len(t.survey.facts(ctx)) < min(len(v.Everybody()), 2) && cfg.Ports.missing() && ctx.Err() == nil {
		timeutil.Sleep(ctx, stepRetry)
	}
}

// BelowOtherDomain reports whether a DNS name looks like a tenant's address that this member cannot
// route. There are two cases:
//   - The name is under another member's --tenant-domain.
//   - The name is that of a tenant, under a domain that this member used in an earlier run.
//
// The host cluster must not serve such a name. Otherwise the clients of all tenants would share the
// host cluster's keys.
func (t *Tenants) BelowOtherDomain(name string) bool {
	cfg, other := t.supervisor.cfg, false
	for host, flags := range t.supervisor.hosts.all() {
		if domain := flags.TenantDomain; domain != "" && domain != cfg.Flags.Tenants.Domain {
			_, below := (&config.Tenants{Domain: domain}).Below(name)
			other = other || (below && cfg.HostCluster.View().Member(host) != nil)
		}
	}
	for _, domain := range cfg.FormerDomains {
		tenant, below := (&config.Tenants{Domain: domain}).Below(name)
		named := func(t *kvdpb.Tenant) bool { return t.Name == tenant }
		other = other || (below && slices.ContainsFunc(cfg.HostCluster.View().Tenants(), named))
	}
	name, _, _ = strings.Cut(name, ":")
	return other && !slices.ContainsFunc(cfg.Flags.AdvertiseClientURLs, func(own url.URL) bool { return strings.EqualFold(own.Hostname(), name) })
}

// lostAddressWarnings reports the tenants that have no address since --tenant-domain was removed.
func (c *Config) lostAddressWarnings(all []described) (warnings []*kvdpb.Problem) {
	if c.Flags.Tenants.Domain != "" || len(c.FormerDomains) == 0 {
		return nil
	}
	for _, d := range all {
		if t := d.Tenant; t.State == kvdpb.Tenant_SERVING && t.Port == 0 {
			warnings = append(warnings, &kvdpb.Problem{
				Kind: kvdpb.Problem_TENANT_IN_TROUBLE, Advice: "restart the members with --tenant-domain, or give the tenant a port",
				What: fmt.Sprintf("tenant %s has no address, because --tenant-domain was removed (it was %s)",
					t.Name, strings.Join(c.FormerDomains, ", ")),
			})
		}
	}
	return firstProblems(warnings, "have no address")
}

// flagProblems reports hosts that cannot route all tenants because their flags differ.
func flagProblems(v *clusterstate.View, hosts []*kvdpb.HostFacts) (problems []*kvdpb.Problem) {
	lastPort := uint32(0)
	for _, t := range v.Tenants() {
		if t.State == kvdpb.Tenant_SERVING {
			lastPort = max(lastPort, t.Port)
		}
	}
	byDomain := map[string][]string{}
	var fewPorts []string
	for _, h := range hosts {
		domain, name := cmp.Or(h.TenantDomain, "none"), safety.Name(v, h.MemberId)
		byDomain[domain] = append(byDomain[domain], name)
		if h.TenantPorts < lastPort {
			fewPorts = append(fewPorts, name)
		}
	}
	list := func(names []string) string { return strings.Join(slices.Sorted(slices.Values(names)), ", ") }
	if len(byDomain) > 1 {
		var groups []string
		for _, domain := range slices.Sorted(maps.Keys(byDomain)) {
			groups = append(groups, domain+" on "+list(byDomain[domain]))
		}
		problems = append(problems, &kvdpb.Problem{
			Kind: kvdpb.Problem_TENANT_IN_TROUBLE, Advice: "restart the members, one at a time, with the same --tenant-domain",
			What: fmt.Sprintf("--tenant-domain differs between members (%s), so some members reject the tenants' names",
				strings.Join(groups, "; ")),
		})
	}
	if len(fewPorts) > 0 {
		problems = append(problems, &kvdpb.Problem{
			Kind:   kvdpb.Problem_TENANT_IN_TROUBLE,
			Advice: fmt.Sprintf("restart these members, one at a time, with at least %d ports in --tenant-ports", lastPort),
			What:   fmt.Sprintf("--tenant-ports on %s does not cover the ports of all tenants", list(fewPorts)),
		})
	}
	if port, a, b := ambiguousPort(v.Tenants(), hosts); port != 0 {
		problems = append(problems, &kvdpb.Problem{
			Kind:   kvdpb.Problem_TENANT_IN_TROUBLE,
			Advice: "start --tenant-ports at the same port on all members, or give them ranges that do not overlap",
			What: fmt.Sprintf("--tenant-ports starts at different ports on %s, so port %d leads to a different tenant on each",
				list([]string{safety.Name(v, a), safety.Name(v, b)}), port),
		})
	}
	return problems
}

// ambiguousPort returns a port at which two hosts serve different tenants, or 0.
func ambiguousPort(tenants []*kvdpb.Tenant, hosts []*kvdpb.HostFacts) (port uint32, a, b uint64) {
	servedBy := map[uint32]*kvdpb.HostFacts{}
	for _, h := range hosts {
		for _, t := range tenants {
			if h.FirstTenantPort == 0 || t.State != kvdpb.Tenant_SERVING || t.Port == 0 || t.Port > h.TenantPorts {
				continue
			}
			port = h.FirstTenantPort + t.Port - 1
			if other := servedBy[port]; other != nil && other.FirstTenantPort != h.FirstTenantPort {
				return port, other.MemberId, h.MemberId
			}
			servedBy[port] = h
		}
	}
	return 0, 0, 0
}

// domainsName is the file in the data directory that lists each --tenant-domain that the host has
// had, one per line. It may be missing, and older releases ignore it.
const domainsName = "tenant-domains"

// RecordDomain adds the current --tenant-domain, which may be empty, to the host's list. It returns
// the other domains on the list, which the tenants' clients may still use.
func RecordDomain(dataDir, current string) (former []string, err error) {
	path := filepath.Join(dataDir, domainsName)
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the former tenant domains: %w", err)
	}
	all := strings.Fields(string(text))
	if current != "" && !slices.Contains(all, current) {
		err = diskutil.WriteAtomically(path, []byte(strings.Join(append(all, current), "\n")+"\n"))
		if err != nil {
			err = fmt.Errorf("cannot record the tenant domain: %w", err)
		}
		return all, err
	}
	return slices.DeleteFunc(all, func(domain string) bool { return domain == current }), nil
}
