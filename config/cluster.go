package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/srv"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/pkg/v3/netutil"
	"go.uber.org/zap"
)

// resolveTimeout limits the DNS lookups that determine whether two URLs refer to the same address.
const resolveTimeout = 30 * time.Second

// Bootstrap is what a member with a new data directory needs to know about its cluster.
type Bootstrap struct {
	// Members maps each member's name to its peer URLs, at bootstrap or when this member joins. It
	// includes this member.
	Members types.URLsMap
	// Token distinguishes clusters with the same initial members.
	Token string
	// FormerToken is the token as kvd's first release parsed it from the configuration file, if
	// that differs from Token. A cluster that was bootstrapped with that release derived its member
	// IDs from FormerToken.
	FormerToken string
	// New means that the cluster is being bootstrapped.
	New bool
}

// JoinsByItself reports whether a member with a new data directory asks a running cluster to add
// it, because --initial-cluster does not list it. This lets all members have the same flags except
// for names and addresses.
func (c *Config) JoinsByItself() bool {
	if len(c.Join) == 0 || c.DiscoverySRV != "" {
		return false
	}
	if !c.Explicit("initial-cluster") {
		return true
	}
	members, err := parseCluster(c.InitialCluster)
	return err == nil && members[c.Name] == nil
}

// Bootstrap parses and validates the initial cluster, which must contain this member with its
// advertised URLs, and no duplicate URL. It queries DNS for --discovery-srv, and to compare URLs
// that are spelled differently. These settings apply only to a new data directory and are ignored
// once it is initialized.
func (c *Config) Bootstrap(ctx context.Context) (*Bootstrap, error) {
	lg := cmp.Or(c.Logger, zap.NewNop())
	initial := c.InitialCluster
	if c.DiscoverySRV != "" {
		var err error
		if initial, err = c.discoverSRV(lg); err != nil {
			return nil, err
		}
	}
	members, err := parseCluster(initial)
	if err != nil {
		return nil, fmt.Errorf("error setting up initial cluster: %w", err)
	}
	if members[c.Name] == nil {
		if c.DiscoverySRV != "" {
			return nil, fmt.Errorf("cannot find local member %q in SRV records", c.Name)
		}
		return nil, fmt.Errorf("couldn't find local name %q in the initial cluster configuration", c.Name)
	}
	if twice := duplicateURL(members); twice != "" {
		return nil, fmt.Errorf("initial cluster %s has duplicate url: %s", members, twice)
	}
	bootstrap := &Bootstrap{Members: members, Token: c.InitialClusterToken,
		FormerToken: c.former["initial-cluster-token"], New: c.InitialClusterState == StateNew}
	if bootstrap.New {
		// Check this only when bootstrapping. A joining member's URLs were registered by `member
		// add`, and are checked against the cluster's member list instead.
		if err := c.checkAdvertised(ctx, lg, members[c.Name]); err != nil {
			return nil, err
		}
	}
	return bootstrap, nil
}

// InitialPeerURLs returns the peer URLs that --initial-cluster lists for the named member.
func (c *Config) InitialPeerURLs(name string) []string {
	members, err := parseCluster(c.InitialCluster)
	if err != nil {
		return nil
	}
	return members[name].StringSlice()
}

// parseCluster parses "name=url,name=url". A member with several URLs is listed once per URL.
func parseCluster(initial string) (types.URLsMap, error) {
	for _, entry := range strings.Split(initial, ",") {
		if name, _, ok := strings.Cut(entry, "="); ok && name == "" {
			return nil, fmt.Errorf("%q has no name before the equals sign", entry)
		}
	}
	return types.NewURLsMap(initial)
}

// duplicateURL returns a URL that occurs more than once, or "" if there is none.
func duplicateURL(members types.URLsMap) string {
	all := members.URLs() // sorted
	for i := 1; i < len(all); i++ {
		if all[i] == all[i-1] {
			return all[i]
		}
	}
	return ""
}

// checkAdvertised checks that the advertised peer URLs match this member's entry in the initial
// cluster, either literally or after DNS resolution.
func (c *Config) checkAdvertised(ctx context.Context, lg *zap.Logger, initial types.URLs) error {
	advertised := slices.Sorted(slices.Values(c.AdvertisePeerURLs.StringSlice()))
	listed := slices.Sorted(slices.Values(initial.StringSlice()))
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	equal, cause := netutil.URLStringsEqual(ctx, lg, advertised, listed)
	if equal {
		return nil
	}
	own := types.URLsMap{c.Name: c.AdvertisePeerURLs}
	if missing := without(listed, advertised); len(missing) > 0 {
		for i := range missing {
			missing[i] = c.Name + "=" + missing[i]
		}
		return fmt.Errorf("--initial-cluster has %s but missing from --initial-advertise-peer-urls=%s (%w)",
			strings.Join(missing, ","), strings.Join(advertised, ","), cause)
	}
	if missing := without(advertised, listed); len(missing) > 0 {
		return fmt.Errorf("--initial-advertise-peer-urls has %s but missing from --initial-cluster=%s",
			strings.Join(missing, ","), own)
	}
	return fmt.Errorf("failed to resolve %s to match --initial-cluster=%s (%w)", strings.Join(advertised, ","), own, cause)
}

// without returns the elements of a that are not in b.
func without(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(a), func(element string) bool { return slices.Contains(b, element) })
}

// discoverSRV looks up the members in the domain's _etcd-server-ssl._tcp and _etcd-server._tcp SRV
// records, as etcd does. Both service names may have a suffix.
func (c *Config) discoverSRV(lg *zap.Logger) (string, error) {
	suffix := ""
	if c.DiscoverySRVName != "" {
		suffix = "-" + c.DiscoverySRVName
	}
	var found []string
	var failures []error
	for _, service := range []struct{ scheme, name string }{
		{"https", "etcd-server-ssl" + suffix},
		{"http", "etcd-server" + suffix},
	} {
		members, err := srv.GetCluster(service.scheme, service.name, c.Name, c.DiscoverySRV, c.AdvertisePeerURLs)
		if err != nil {
			failures = append(failures, err)
			continue
		}
		lg.Info("found members in the DNS", zap.String("service", service.name), zap.Strings("members", members))
		found = append(found, members...)
	}
	if len(found) == 0 {
		return "", fmt.Errorf("discovering the initial cluster in the DNS domain %s: %w", c.DiscoverySRV, errors.Join(failures...))
	}
	return strings.Join(found, ","), nil
}
