package config

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/tlsutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
)

// Errors that callers can check for. Their messages match etcd's.
var (
	ErrUnsetAdvertiseClientURLs = errors.New("--advertise-client-urls is required when --listen-client-urls is set explicitly")
	ErrConflictBootstrapFlags   = errors.New("multiple discovery or bootstrap flags are set. " +
		"Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"")
	ErrMissingTLSForMetrics = errors.New("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url")
)

// MaxWriteBytes is the largest write that the raft log accepts, regardless of MaxRequestBytes. The
// JSON encoding of a request may be larger.
const MaxWriteBytes = 48 << 20

const (
	maxElectionTimeout = 50 * time.Second
	// maxRequestBytes ensures that a request fits into the largest frame between members.
	maxRequestBytes = 64 << 20
	// minBcryptCost and maxBcryptCost are the limits of package bcrypt.
	minBcryptCost, maxBcryptCost = 4, 31
	// minCacheBytes is the smallest usable cache size.
	minCacheBytes = 1 << 20
)

// Validate returns an *InvalidError that lists all problems of the configuration, or nil. It looks
// only at c, and reads no files.
func (c *Config) Validate() error { return c.problems().err() }

func (c *Config) problems() problems {
	var wrong problems
	c.checkURLs(&wrong)
	c.checkCluster(&wrong)
	c.checkTimes(&wrong)
	c.checkLimits(&wrong)
	c.checkQuota(&wrong)
	c.checkSecurity(&wrong)
	c.checkTLSTakesEffect(&wrong)
	c.checkAuthBootstrap(&wrong)
	c.checkLogging(&wrong)
	c.checkTracing(&wrong)
	c.checkTenants(&wrong)
	c.checkStandby(&wrong)
	return wrong
}

func (c *Config) checkURLs(wrong *problems) {
	bound := make(map[string]string)
	for _, listening := range []struct {
		flag string
		urls types.URLs
	}{
		{"listen-peer-urls", c.ListenPeerURLs},
		{"listen-client-urls", c.ListenClientURLs},
		{"listen-client-http-urls", c.ListenClientHTTPURLs},
		{"listen-metrics-urls", c.ListenMetricsURLs},
	} {
		for _, url := range listening.urls {
			if err := checkBindable(url.Scheme, url.Host, url.String()); err != nil {
				wrong.about(listening.flag).addf("--%s: %w", listening.flag, err)
				continue
			}
			place := url.Host + url.Path
			if other, taken := bound[place]; taken && other != listening.flag && url.Port() != "0" {
				wrong.about(listening.flag, other).addf("--%s and --%s both listen on %s", other, listening.flag, place)
			}
			bound[place] = listening.flag
		}
	}
	if len(c.ListenPeerURLs) == 0 {
		wrong.about("listen-peer-urls").addf("--listen-peer-urls must not be empty")
	}
	if len(c.ListenClientURLs) == 0 {
		wrong.about("listen-client-urls").addf("--listen-client-urls must not be empty")
	}
	if err := checkHosts(c.AdvertisePeerURLs); err != nil {
		wrong.about("initial-advertise-peer-urls").addf(`--initial-advertise-peer-urls %q must be "host:port" (%w)`, c.AdvertisePeerURLs.String(), err)
	}
	if len(c.AdvertisePeerURLs) == 0 {
		wrong.about("initial-advertise-peer-urls").addf("--initial-advertise-peer-urls must not be empty")
	}
	if err := checkHosts(c.AdvertiseClientURLs); err != nil {
		wrong.about("advertise-client-urls").addf(
			`--advertise-client-urls %q must be in the format "host:port", "unix:/path/to/socket" or "unixs:/path/to/socket" (%w)`,
			c.AdvertiseClientURLs.String(), err)
	}
	if len(c.ListenClientURLs) > 0 && len(c.AdvertiseClientURLs) == 0 {
		wrong.about("listen-client-urls").add(ErrUnsetAdvertiseClientURLs)
	}
}

// checkBindable checks that the host of a listen URL is an IP address or localhost. Other names are
// rejected because they may resolve to another machine.
func checkBindable(scheme, hostport, whole string) error {
	if scheme == "unix" || scheme == "unixs" {
		return nil
	}
	host, _, err := net.SplitHostPort(hostport)
	switch {
	case err != nil:
		return err
	case host != "localhost" && net.ParseIP(host) == nil:
		return fmt.Errorf("expected IP in URL for binding (%s)", whole)
	}
	return nil
}

func checkHosts(urls types.URLs) error {
	for _, url := range urls {
		if url.Scheme == "unix" || url.Scheme == "unixs" {
			continue
		}
		host, _, err := net.SplitHostPort(url.Host)
		switch {
		case err != nil:
			return err
		case host == "":
			return fmt.Errorf("unexpected empty host (%s)", url.String())
		}
	}
	return nil
}

// maxZone is the maximum length of a zone name, the same as for a Kubernetes label value.
const maxZone = 63

func (c *Config) checkCluster(wrong *problems) {
	if c.Name == "" {
		wrong.about("name").addf("--name must not be empty")
	}
	if strings.ContainsAny(c.Name, ",=") {
		wrong.about("name", "initial-cluster").addf(
			"--name %q must not contain a comma or an equals sign, because --initial-cluster uses them as separators", c.Name)
	}
	if len(c.Zone) > maxZone || strings.ContainsFunc(c.Zone, func(r rune) bool { return r <= ' ' || r > '~' }) {
		wrong.about("zone").addf("--zone %q must be at most %d printable ASCII characters, without spaces", c.Zone, maxZone)
	}
	if c.InitialClusterState != StateNew && c.InitialClusterState != StateExisting {
		wrong.about("initial-cluster-state").addf("unexpected clusterState %q, must be one of: %s, %s", c.InitialClusterState, StateNew, StateExisting)
	}
	if c.discoveryURL != "" || c.discoveryToken != "" || len(c.discoveryEndpoints) > 0 {
		wrong.about("discovery", "discovery-token", "discovery-endpoints").addf(
			"--discovery, --discovery-token and --discovery-endpoints: %s: use --initial-cluster or --discovery-srv", noDiscovery)
	}
	if c.InitialCluster != "" && c.DiscoverySRV != "" {
		wrong.about("discovery-srv", "initial-cluster").add(ErrConflictBootstrapFlags)
	}
	if c.InitialCluster == "" && c.DiscoverySRV == "" {
		wrong.about("initial-cluster").addf("initial cluster unset and no discovery endpoints found")
	}
	if _, err := parseCluster(c.InitialCluster); err != nil {
		wrong.about("initial-cluster").addf("error setting up initial cluster: %w", err)
	}
	if c.MaxLearners < 0 {
		wrong.about("max-learners").addf("--max-learners must not be negative (set to %d)", c.MaxLearners)
	}
}

func (c *Config) checkTimes(wrong *problems) {
	heartbeat, election := c.HeartbeatInterval.Milliseconds(), c.ElectionTimeout.Milliseconds()
	if heartbeat <= 0 {
		wrong.about("heartbeat-interval").addf("--heartbeat-interval must be >0 (set to %dms)", heartbeat)
	}
	if election <= 0 {
		wrong.about("election-timeout").addf("--election-timeout must be >0 (set to %dms)", election)
	}
	if 5*heartbeat > election {
		wrong.about("election-timeout", "heartbeat-interval").addf(
			"--election-timeout[%vms] should be at least as 5 times as --heartbeat-interval[%vms]", election, heartbeat)
	}
	if c.ElectionTimeout > maxElectionTimeout {
		wrong.about("election-timeout").addf("--election-timeout[%vms] is too long, and should be set less than %vms",
			election, maxElectionTimeout.Milliseconds())
	}
	for _, positive := range []struct {
		flag  string
		value time.Duration
	}{
		{"grpc-keepalive-min-time", c.GRPCKeepAliveMinTime},
		{"grpc-keepalive-interval", c.GRPCKeepAliveInterval},
		{"grpc-keepalive-timeout", c.GRPCKeepAliveTimeout},
		{"watch-progress-notify-interval", c.WatchProgressNotifyInterval},
		{"warning-unary-request-duration", c.WarningUnaryRequestDuration},
	} {
		if positive.value < 0 {
			wrong.about(positive.flag).addf("--%s must not be negative (set to %v)", positive.flag, positive.value)
		}
	}
}

func (c *Config) checkLimits(wrong *problems) {
	if c.MaxRequestBytes > maxRequestBytes {
		wrong.about("max-request-bytes").addf("--max-request-bytes must be at most %d (set to %d)", maxRequestBytes, c.MaxRequestBytes)
	}
	if c.SnapshotCount == 0 {
		wrong.about("snapshot-count").addf("--snapshot-count must be >0")
	}
	if c.ReadMode != ReadModeLease && c.ReadMode != ReadModeQuorum {
		wrong.about("read-mode").addf("--read-mode %q must be one of: %s, %s", c.ReadMode, ReadModeLease, ReadModeQuorum)
	}
	if c.BlockCacheBytes < minCacheBytes {
		wrong.about("block-cache-bytes").addf("--block-cache-bytes must be at least %d (set to %d)", minCacheBytes, c.BlockCacheBytes)
	}
	if c.MemtableBytes < minCacheBytes {
		wrong.about("memtable-bytes").addf("--memtable-bytes must be at least %d (set to %d)", minCacheBytes, c.MemtableBytes)
	}
	switch c.AutoCompactionMode {
	case "periodic", "revision":
	case "":
		wrong.about("auto-compaction-mode").addf("undefined auto-compaction-mode, must be periodic or revision")
	default:
		wrong.about("auto-compaction-mode").addf("unknown auto-compaction-mode %q, must be periodic or revision", c.AutoCompactionMode)
	}
	_, _, err := c.AutoCompaction()
	wrong.about("auto-compaction-retention").add(err)
	if c.Metrics != "basic" && c.Metrics != "extensive" {
		wrong.about("metrics").addf("unknown metrics level %q, must be basic or extensive", c.Metrics)
	}
	if c.BcryptCost < minBcryptCost || c.BcryptCost > maxBcryptCost {
		wrong.about("bcrypt-cost").addf("--bcrypt-cost must be between %d and %d (set to %d)", minBcryptCost, maxBcryptCost, c.BcryptCost)
	}
	if c.Features.Enabled(leaseCheckpointPersist) && !c.Features.Enabled(leaseCheckpoint) {
		wrong.about(featureGatesFlag).addf("enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint")
	}
}

// checkQuota rejects a tiny quota without a unit, which was probably meant as MiB or GiB.
func (c *Config) checkQuota(wrong *problems) {
	source, smallest := c.source("quota-backend-bytes"), int64(32<<10)
	if source.Origin == FromFlag {
		smallest = 4 << 10 // test suites, such as etcd's, pass flags with quotas of a few KiB
	}
	_, err := strconv.ParseFloat(source.text, 64)
	if quota := c.QuotaBackendBytes; err == nil && quota > 0 && quota < smallest {
		wrong.about("quota-backend-bytes").addf("--quota-backend-bytes %s is only %d bytes, so the member would soon reject all writes: "+
			"add a unit, such as %[1]sGiB or %[1]sMiB, or write %[2]dB if you mean bytes", source.text, quota)
	}
}

// checkAuthBootstrap rejects settings that would lock out every client, or leave the cluster open.
func (c *Config) checkAuthBootstrap(wrong *problems) {
	byCertificate := c.ClientTLS.ClientCertAuth && Secure(c.ListenClientURLs)
	switch {
	case c.AuthBootstrap && c.RootPasswordFile == "" && !byCertificate:
		wrong.about("auth-bootstrap").addf("--auth-bootstrap would leave root unable to log in: " +
			"set --auth-bootstrap-password-file, or --client-cert-auth with an https client URL")
	case !c.AuthBootstrap && c.RootPasswordFile != "":
		wrong.about("auth-bootstrap-password-file").addf("--auth-bootstrap-password-file requires --auth-bootstrap")
	}
}

func (c *Config) checkSecurity(wrong *problems) {
	if Secure(c.ListenPeerURLs) && c.PeerTLS.Empty() && !c.PeerAutoTLS {
		wrong.about("listen-peer-urls").addf("TLS key/cert (--peer-cert-file, "+
			"--peer-key-file) must be provided for peer urls %s with HTTPS scheme", c.ListenPeerURLs)
	}
	clientReady := !c.ClientTLS.Empty() || c.ClientAutoTLS
	if (Secure(c.ListenClientURLs) || Secure(c.ListenClientHTTPURLs)) && !clientReady {
		wrong.about("listen-client-urls", "listen-client-http-urls").addf("TLS key/cert (--cert-file, "+
			"--key-file) must be provided for client url %s with HTTPS scheme", c.ListenClientURLs)
	}
	if Secure(c.ListenMetricsURLs) && !clientReady {
		wrong.about("listen-metrics-urls").add(ErrMissingTLSForMetrics)
	}
	for _, port := range []struct {
		prefix, allowed string
		info            *transport.TLSInfo
	}{{"", "client-cert-allowed-", &c.ClientTLS}, {"peer-", "peer-cert-allowed-", &c.PeerTLS}} {
		info := port.info
		if (info.CertFile == "") != (info.KeyFile == "") {
			wrong.about(port.prefix+"cert-file", port.prefix+"key-file").addf(
				"--%scert-file and --%skey-file must both be present[key: %v, cert: %v]", port.prefix, port.prefix, info.KeyFile, info.CertFile)
		}
		if (info.ClientCertFile == "") != (info.ClientKeyFile == "") {
			wrong.about(port.prefix+"client-cert-file", port.prefix+"client-key-file").addf(
				"--%sclient-cert-file and --%sclient-key-file must both be present or both absent", port.prefix, port.prefix)
		}
		if len(info.AllowedCNs) > 0 && len(info.AllowedHostnames) > 0 {
			wrong.about(port.allowed+"cn", port.allowed+"hostname").addf(
				"AllowedCNs and AllowedHostnames are mutually exclusive (cns=%q, hostnames=%q)", info.AllowedCNs, info.AllowedHostnames)
		}
	}
	if c.SelfSignedCertValidity == 0 && (c.ClientAutoTLS || c.PeerAutoTLS) {
		wrong.about("self-signed-cert-validity").addf("--self-signed-cert-validity must be >0")
	}

	lowest, err := tlsutil.GetTLSVersion(c.TLSMinVersion)
	wrong.about("tls-min-version").add(err)
	highest, err := tlsutil.GetTLSVersion(c.TLSMaxVersion)
	wrong.about("tls-max-version").add(err)
	if highest != 0 && lowest > highest {
		wrong.about("tls-min-version", "tls-max-version").addf("min version (%s) is greater than max version (%s)", c.TLSMinVersion, c.TLSMaxVersion)
	}
	if lowest == tls.VersionTLS13 && len(c.CipherSuites) > 0 {
		wrong.about("cipher-suites", "tls-min-version").addf("cipher suites cannot be configured when only TLS1.3 is enabled")
	}
	_, err = tlsutil.GetCipherSuites(c.CipherSuites)
	wrong.about("cipher-suites").add(err)
}

// Secure reports whether one of the URLs is served over TLS.
func Secure(urls types.URLs) bool {
	return slices.ContainsFunc(urls, func(u url.URL) bool { return u.Scheme == "https" || u.Scheme == "unixs" })
}

// maxPerMillion is the sampling rate at which every span is recorded.
const maxPerMillion = 1_000_000

func (c *Config) checkTracing(wrong *problems) {
	switch {
	case !c.Tracing.Enabled:
		return
	case c.Tracing.PerMillion < 0:
		wrong.about("distributed-tracing-sampling-rate").addf("distributed tracing configuration is not valid: (tracing sampling rate must be positive)")
	case c.Tracing.PerMillion > maxPerMillion:
		wrong.about("distributed-tracing-sampling-rate").addf("distributed tracing configuration is not valid: "+
			"(tracing sampling rate must be less than %d)", maxPerMillion)
	}
	if _, _, err := net.SplitHostPort(c.Tracing.Address); err != nil {
		wrong.about("distributed-tracing-address").addf("--distributed-tracing-address: %w", err)
	}
}

func (c *Config) checkLogging(wrong *problems) {
	if c.logger != "zap" {
		wrong.about("logger").addf("unknown logger option %q, must be zap", c.logger)
	}
	_, err := c.level()
	wrong.about("log-level").add(err)
	_, err = c.format()
	wrong.about("log-format").add(err)
	wrong.about("log-outputs").add(c.checkOutputs())
	if c.enableLogRotation {
		_, err := c.rotation()
		wrong.about("log-rotation-config-json", "log-outputs").add(err)
	}
}
