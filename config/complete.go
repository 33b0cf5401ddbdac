package config

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/pkg/v3/netutil"
)

// defaultHost finds the address of the machine's default route; tests replace it.
var defaultHost = netutil.GetDefaultHost

// Complete derives defaults from other settings, by etcd's rules. It derives the data directory and
// the initial cluster from the name. If the member listens on all interfaces but would advertise
// "localhost", it advertises a reachable address instead. It then records the warnings. Parse and
// FromFile call it.
func (c *Config) Complete() {
	if c.DataDir == "" {
		c.DataDir = c.Name + dataDirSuffix
		c.markDerived("data-dir", "--name")
	}
	c.adjust()
	c.WatchProgressNotifyInterval = cmp.Or(c.WatchProgressNotifyInterval, defaultProgressInterval)
	if len(c.LogOutputs) == 0 {
		c.LogOutputs = []string{"default"}
	}
	for _, port := range []struct {
		advertised           *types.URLs
		untouched, flag, own string
		listening            types.URLs
	}{
		{&c.AdvertisePeerURLs, defaultPeerURL, "initial-advertise-peer-urls", "listen-peer-urls", c.ListenPeerURLs},
		{&c.AdvertiseClientURLs, defaultClientURL, "advertise-client-urls", "listen-client-urls", c.ListenClientURLs},
	} {
		if found := reachable(*port.advertised, port.untouched, port.listening); found.String() != port.advertised.String() {
			*port.advertised = found
			c.markDerived(port.flag, "--"+port.own+" and this machine's address")
		}
	}

	switch {
	case c.DiscoverySRV != "":
		if !c.Explicit("initial-cluster") {
			c.InitialCluster = ""
		}
	case c.Name != defaultName && c.InitialCluster == defaultInitialCluster:
		entries := make([]string, len(c.AdvertisePeerURLs))
		for i, url := range c.AdvertisePeerURLs {
			entries[i] = c.Name + "=" + url.String()
		}
		c.InitialCluster = strings.Join(entries, ",")
		c.markDerived("initial-cluster", "--name and --initial-advertise-peer-urls")
	}

	for _, option := range c.options() {
		if option.without != "" && c.Explicit(option.name) {
			c.warn(option.name, option.without)
		}
	}
	c.warnOfPlaintext("listen-peer-urls", c.ListenPeerURLs, !c.PeerTLS.Empty() || c.PeerAutoTLS)
	c.warnOfPlaintext("listen-client-urls", c.ListenClientURLs, !c.ClientTLS.Empty() || c.ClientAutoTLS)
	c.warnOfOpenPeerPort()
	c.warnOfRotation()
	if c.Name == defaultName && strings.Contains(c.InitialCluster, ",") {
		c.warn("name", "it is not recommended to use the default name in a cluster of several members")
	}
}

// reachable returns the URLs to advertise, which are normally those in advertised. The exception is
// a member that listens on all interfaces and whose advertised URLs still equal their default
// (untouched). It advertises the machine's default address with the listen port.
func reachable(advertised types.URLs, untouched string, listening types.URLs) types.URLs {
	if advertised.String() != untouched || len(listening) == 0 || listening[0].Hostname() != "0.0.0.0" {
		return advertised
	}
	host, err := defaultHost()
	if err != nil || host == "" {
		return advertised
	}
	return types.URLs{url.URL{Scheme: advertised[0].Scheme, Host: net.JoinHostPort(host, listening[0].Port())}}
}

func (c *Config) warnOfPlaintext(flag string, listening types.URLs, certificates bool) {
	for _, url := range listening {
		if certificates && (url.Scheme == "http" || url.Scheme == "unix") {
			c.warn(flag, "the scheme of "+url.String()+" is not secure, so the configured certificates are ignored")
		}
	}
}

// warnOfOpenPeerPort warns if the peer port trusts any host that can connect.
func (c *Config) warnOfOpenPeerPort() {
	certified := c.PeerTLS.ClientCertAuth || c.PeerTLS.TrustedCAFile != ""
	for _, url := range c.ListenPeerURLs {
		if !admitsAnyHost(url, certified) {
			continue
		}
		c.warn("listen-peer-urls",
			"any host that can reach "+url.String()+" can act as a member and read or change all data: "+
				"require peer certificates (https, --peer-client-cert-auth, --peer-trusted-ca-file), "+
				"or restrict that network to the members")
		return
	}
}

// adjust corrects out-of-range settings and adds a warning for each. If etcd accepts a value but
// does not honor it, adjust substitutes the value that etcd effectively uses. If etcd honors a
// value that kvd cannot, adjust substitutes the nearest supported value.
func (c *Config) adjust() {
	if c.MaxRequestBytes > MaxWriteBytes {
		c.warn("max-request-bytes", fmt.Sprintf(
			"writes larger than %d MiB are still rejected, because each write must fit into one raft log entry", MaxWriteBytes>>20))
		c.MaxRequestBytes = min(c.MaxRequestBytes, maxRequestBytes)
	}
	if c.SnapshotCount == 0 {
		c.warn("snapshot-count", fmt.Sprintf("0 means the default, %d", defaultSnapshotCount))
		c.SnapshotCount = defaultSnapshotCount
	}
	if c.BcryptCost < minBcryptCost || c.BcryptCost > maxBcryptCost {
		c.warn("bcrypt-cost", fmt.Sprintf("%d is not between %d and %d; using the default, %d",
			c.BcryptCost, minBcryptCost, maxBcryptCost, defaultBcryptCost))
		c.BcryptCost = defaultBcryptCost
	}
	if c.Metrics != "basic" && c.Metrics != "extensive" {
		c.warn("metrics", fmt.Sprintf("%q is neither basic nor extensive; using basic", c.Metrics))
		c.Metrics = "basic"
	}
	if c.logger == "capnslog" {
		c.warn("logger", "kvd does not have capnslog, the logger of etcd 3.4; using zap")
		c.logger = "zap"
	}
	if c.MaxLearners < 0 {
		c.warn("max-learners", "a negative number allows no learners")
		c.MaxLearners = 0
	}
	for _, limit := range []struct {
		flag  string
		value *time.Duration
	}{
		{"grpc-keepalive-min-time", &c.GRPCKeepAliveMinTime},
		{"grpc-keepalive-interval", &c.GRPCKeepAliveInterval},
		{"grpc-keepalive-timeout", &c.GRPCKeepAliveTimeout},
		{"watch-progress-notify-interval", &c.WatchProgressNotifyInterval},
		{"warning-unary-request-duration", &c.WarningUnaryRequestDuration},
	} {
		if *limit.value < 0 {
			c.warn(limit.flag, "a negative duration is treated as 0")
			*limit.value = 0
		}
	}
}
