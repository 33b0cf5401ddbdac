package config

import (
	"fmt"
	"math"
	"net"
	"path/filepath"
	"strconv"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/pkg/v3/featuregate"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/version"
)

// The values of Config.InitialClusterState.
const (
	StateNew      = "new"
	StateExisting = "existing"
)

// The values of Config.ReadMode. Both have the same effect: a quorum confirms every request.
const (
	ReadModeQuorum = "quorum"
	ReadModeLease  = "lease"
)

// dataDirSuffix is appended to the member name to form the default data directory.
const dataDirSuffix = ".etcd"

const (
	defaultName             = "default"
	defaultPeerURL          = "http://localhost:2380"
	defaultClientURL        = "http://localhost:2379"
	defaultInitialCluster   = defaultName + "=" + defaultPeerURL
	defaultLogRotation      = `{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}`
	defaultSnapshotCount    = 10000
	defaultCatchUpEntries   = 5000
	defaultBlockCacheBytes  = 256 << 20
	defaultMemtableBytes    = 128 << 20
	defaultMaxRequestBytes  = 1536 << 10
	defaultBcryptCost       = 10
	defaultProgressInterval = 10 * time.Minute
)

// Config holds all settings of a member. To get one, call Parse. Alternatively, call Default, set
// the fields, and then call Complete and Validate. A Config must not be changed after the member
// has started.
type Config struct {
	// Name is the member's human-readable name, and its key in InitialCluster.
	Name string
	// DataDir is the member's data directory. If it is empty, Complete sets it to "<name>.etcd".
	DataDir string
	// WALDir is a separate directory for the raft log, usually on its own disk. If it is empty, the
	// log is stored in DataDir.
	WALDir string

	// SnapshotCount is the number of raft entries after which a shard's log is truncated.
	SnapshotCount uint64
	// SnapshotCatchUpEntries is the number of entries that a truncation keeps, so that slow
	// replicas can catch up.
	SnapshotCatchUpEntries uint64
	// HeartbeatInterval is the duration of a Raft tick. ElectionTimeout is a multiple of
	// HeartbeatInterval, and at least five times as long.
	HeartbeatInterval, ElectionTimeout time.Duration
	// InitialElectionTickAdvance makes the first election after startup happen early.
	InitialElectionTickAdvance bool
	// PreVote enables Raft's pre-vote phase: a replica checks that it could win before it starts an
	// election.
	PreVote bool

	// ListenPeerURLs and ListenClientURLs are the URLs to listen on. Their hosts must be IP
	// addresses or "localhost".
	ListenPeerURLs, ListenClientURLs types.URLs
	// ListenClientHTTPURLs, if set, serve the HTTP endpoints. ListenClientURLs then serve only
	// gRPC.
	ListenClientHTTPURLs types.URLs
	// ListenMetricsURLs serve only /metrics and the health endpoints.
	ListenMetricsURLs types.URLs
	// AdvertisePeerURLs and AdvertiseClientURLs are the URLs that peers and clients should connect
	// to.
	AdvertisePeerURLs, AdvertiseClientURLs types.URLs
	// Socket holds SO_REUSEPORT and SO_REUSEADDR for all listeners.
	Socket transport.SocketOpts

	// InitialCluster lists the initial members as "name=url,name=url". Read it with Bootstrap.
	InitialCluster string
	// InitialClusterState is StateNew or StateExisting. It applies only to a new data directory.
	InitialClusterState string
	// Join lists peer URLs of a running cluster that this member asks to join; see JoinsByItself.
	Join types.URLs
	// AllowUnauthenticatedJoin admits members without a peer certificate although authentication is
	// enabled.
	AllowUnauthenticatedJoin bool
	// InitialClusterToken distinguishes clusters with the same initial names and URLs.
	InitialClusterToken string
	// InitialSplitKeys are the user keys at which a new cluster's key space is split into shards,
	// in ascending order.
	InitialSplitKeys [][]byte
	// DiscoverySRV is a DNS domain whose SRV records replace InitialCluster. DiscoverySRVName is a
	// suffix for the service name in the query.
	DiscoverySRV, DiscoverySRVName string
	// StrictReconfigCheck rejects membership changes that would lose quorum.
	StrictReconfigCheck bool
	// MaxLearners is the maximum number of learners in the cluster.
	MaxLearners int
	// ForceNewCluster starts a single-member cluster from the data directory.
	ForceNewCluster bool
	// Restarted is set instead of ForceNewCluster when the member restarts within its process.
	Restarted bool
	// ForcePartial is what ForceNewCluster does if partial transactions cannot be reverted exactly.
	ForcePartial string
	// BumpRevision is the amount by which ForceNewCluster raises and compacts the revision. If it
	// is negative, the new revision follows the clock.
	BumpRevision int64
	// AdoptEtcd converts the data directory if it belongs to an etcd member.
	AdoptEtcd bool

	// MaxTxnOps limits the operations of one transaction, MaxRequestBytes the size of one request.
	MaxTxnOps       uint
	MaxRequestBytes uint
	// MaxConcurrentStreams limits the streams of one client connection.
	MaxConcurrentStreams uint32
	// GRPCKeepAliveMinTime is the shortest interval at which clients may ping.
	// GRPCKeepAliveInterval and GRPCKeepAliveTimeout configure the server's own pings; 0 disables
	// them.
	GRPCKeepAliveMinTime, GRPCKeepAliveInterval, GRPCKeepAliveTimeout time.Duration
	// WatchProgressNotifyInterval is the interval between progress notifications for idle watches
	// that requested them.
	WatchProgressNotifyInterval time.Duration
	// WarningUnaryRequestDuration is the duration above which a unary request is logged as slow.
	WarningUnaryRequestDuration time.Duration

	// Tenants configures how clients reach tenants on this member.
	Tenants Tenants
	// Standby configures the connections to the sources of standbys.
	Standby Standby
	// Zone is the member's failure domain, or empty.
	Zone string
	// KubernetesStatefulSet names the stateful set whose pod this member runs in.
	KubernetesStatefulSet string
	// ReadMode is ReadModeLease or ReadModeQuorum. It has no effect.
	ReadMode string
	// BlockCacheBytes is the size of the block cache that all shards of the member share.
	BlockCacheBytes int64
	// MemtableBytes is the budget of all memtables of the member's shards together.
	MemtableBytes int64
	// UnsafeNoFsync disables fsync, trading durability for speed. It is meant for tests.
	UnsafeNoFsync bool
	// MemoryLock keeps the process out of swap.
	MemoryLock bool

	// QuotaBackendBytes is the store size above which writes are rejected. 0 or less means no
	// quota.
	QuotaBackendBytes int64
	// DiskReserveBytes is the free space on each disk below which writes stop. 0 means the smaller
	// of 1 GiB and 5% of the disk. A negative value disables the reserve.
	DiskReserveBytes int64
	// AutoCompactionMode is "periodic" or "revision". AutoCompactionRetention is a duration, a
	// number of hours, or a number of revisions. "0" disables automatic compaction.
	AutoCompactionMode, AutoCompactionRetention string

	// ClientTLS and PeerTLS are the certificates of the two ports. They are complete once SetupTLS
	// has returned.
	ClientTLS, PeerTLS transport.TLSInfo
	// ClientAutoTLS and PeerAutoTLS generate self-signed certificates if none are configured. They
	// are valid for SelfSignedCertValidity years.
	ClientAutoTLS, PeerAutoTLS bool
	SelfSignedCertValidity     uint
	// CipherSuites lists cipher suites by their names in crypto/tls. If it is empty, Go's defaults
	// apply.
	CipherSuites []string
	// TLSMinVersion and TLSMaxVersion are "TLS1.2", "TLS1.3" or, for the maximum, empty.
	TLSMinVersion, TLSMaxVersion string

	// AuthToken is "simple" or "jwt" with options; AuthTokenTTL is in seconds; BcryptCost is 4 to
	// 31.
	AuthToken    string
	AuthTokenTTL uint
	BcryptCost   uint
	// AuthBootstrap enables authentication before the member serves clients. RootPasswordFile, if
	// set, holds the initial password of the root user.
	AuthBootstrap    bool
	RootPasswordFile string

	// EnableGRPCGateway enables the JSON API, and CORS and HostWhitelist restrict access to it.
	// EnablePprof enables the profiling endpoints.
	EnableGRPCGateway bool
	CORS              []string
	HostWhitelist     []string
	EnablePprof       bool
	// EnableConsole serves the web console, if the JSON API is enabled too.
	EnableConsole bool
	// Metrics is "basic" or "extensive".
	Metrics string

	// Tracing configures the export of request spans to a collector.
	Tracing Tracing

	// LogLevel is debug, info, warn, error, panic or fatal; LogFormat is json or console.
	// LogOutputs are "default" and "stderr" (the same), "stdout", "systemd/journal", or paths of
	// files.
	LogLevel, LogFormat string
	LogOutputs          []string

	// CorruptCheckTime and CompactHashCheckTime are etcd's --corrupt-check-time and
	// --compact-hash-check-time. Config.CorruptCheckPeriod combines them into the interval at which
	// the replicas of each shard are compared.
	CorruptCheckTime, CompactHashCheckTime time.Duration

	// Features holds etcd's feature gates.
	Features featuregate.MutableFeatureGate

	// RaiseTo is the highest cluster compatibility level (see package version) to which the cluster
	// upgrades automatically.
	RaiseTo version.Level

	// File is the path of the configuration file that was read, empty if there was none.
	File string
	// Warnings lists the settings that are ineffective or unwise. The caller that starts the member
	// logs them.
	Warnings []Warning
	// Logger is the member's logger. If it is nil, nothing is logged. LogLevelNow, if not nil, is
	// the logger's current level, and may be changed at any time.
	Logger      *zap.Logger
	LogLevelNow *zap.AtomicLevel
	// Listen, if not nil, opens all ports in place of the operating system. The simulator sets it.
	// The member adds neither socket options nor peer TLS to these listeners.
	Listen func(address string) (net.Listener, error)

	// sources maps flag names to where they were set. A flag that is missing has its default value.
	sources map[string]Source
	// derivedFrom maps each setting that Complete has derived to the settings that it was derived
	// from.
	derivedFrom map[string]string
	// suspects holds the unknown or ignored settings that were probably meant to name a directory.
	suspects []*Problem
	// former maps flag names to the values that kvd's first release parsed from the configuration
	// file, where they differ from the values parsed now.
	former map[string]string
	// formerlyIgnored lists the flags that earlier releases ignored because the configuration file
	// spells their keys with other separators, such as data_dir for data-dir.
	formerlyIgnored []string
	// These settings are used only for validation and warnings.
	discoveryURL, discoveryToken string
	discoveryEndpoints           []string
	logger                       string
	enableLogRotation            bool
	logRotation                  string
}

// Tracing configures etcd's distributed tracing, which exports spans by OTLP over gRPC.
type Tracing struct {
	Enabled bool
	// Address is the collector's host:port. Service and Instance identify the member in its spans.
	// Instance may be empty.
	Address, Service, Instance string
	// PerMillion is the sampling rate per million requests. It applies to requests that carry no
	// sampling decision from the client.
	PerMillion int
}

// Warning reports a setting that is accepted but has no effect or is risky.
type Warning struct {
	// Flag is the name of the flag, or of the key of the configuration file.
	Flag string
	// Reason explains the warning in the log.
	Reason string
}

// Default returns the default configuration: one member named "default", on localhost.
func Default() *Config {
	return &Config{
		Name:                        defaultName,
		SnapshotCount:               defaultSnapshotCount,
		SnapshotCatchUpEntries:      defaultCatchUpEntries,
		BumpRevision:                -1,
		ForcePartial:                "refuse",
		HeartbeatInterval:           100 * time.Millisecond,
		ElectionTimeout:             time.Second,
		InitialElectionTickAdvance:  true,
		PreVote:                     true,
		ListenPeerURLs:              types.MustNewURLs([]string{defaultPeerURL}),
		ListenClientURLs:            types.MustNewURLs([]string{defaultClientURL}),
		AdvertisePeerURLs:           types.MustNewURLs([]string{defaultPeerURL}),
		AdvertiseClientURLs:         types.MustNewURLs([]string{defaultClientURL}),
		InitialCluster:              defaultInitialCluster,
		InitialClusterState:         StateNew,
		InitialClusterToken:         "etcd-cluster",
		StrictReconfigCheck:         true,
		MaxLearners:                 1,
		MaxTxnOps:                   128,
		MaxRequestBytes:             defaultMaxRequestBytes,
		MaxConcurrentStreams:        math.MaxUint32,
		GRPCKeepAliveMinTime:        5 * time.Second,
		GRPCKeepAliveInterval:       2 * time.Hour,
		GRPCKeepAliveTimeout:        20 * time.Second,
		WatchProgressNotifyInterval: defaultProgressInterval,
		WarningUnaryRequestDuration: 300 * time.Millisecond,
		ReadMode:                    ReadModeQuorum,
		BlockCacheBytes:             defaultBlockCacheBytes,
		MemtableBytes:               defaultMemtableBytes,
		AutoCompactionMode:          "periodic",
		AutoCompactionRetention:     "0",
		CompactHashCheckTime:        time.Minute,
		SelfSignedCertValidity:      1,
		TLSMinVersion:               "TLS1.2",
		AuthToken:                   "simple",
		AuthTokenTTL:                300,
		BcryptCost:                  defaultBcryptCost,
		EnableGRPCGateway:           true,
		EnableConsole:               true,
		CORS:                        []string{"*"},
		HostWhitelist:               []string{"*"},
		Metrics:                     "basic",
		Tracing:                     Tracing{Address: "localhost:4317", Service: "etcd"},
		LogLevel:                    "info",
		LogFormat:                   "json",
		LogOutputs:                  []string{"default"},
		Features:                    newFeatureGate(),
		RaiseTo:                     version.Settled,
		sources:                     make(map[string]Source),
		logger:                      "zap",
		logRotation:                 defaultLogRotation,
	}
}

// Explicit reports whether the named flag was set on the command line, in the environment or in the
// configuration file.
func (c *Config) Explicit(flag string) bool { return c.source(flag).set() }

// RequestTimeout is the limit for a request without a deadline. It allows for queuing and two
// elections.
func (c *Config) RequestTimeout() time.Duration { return 5*time.Second + 2*c.ElectionTimeout }

// fixtures returns the directory for generated certificates of the given kind. The path is the same
// as in etcd.
func (c *Config) fixtures(kind string) string { return filepath.Join(c.DataDir, "fixtures", kind) }

func (c *Config) warn(flag, reason string) {
	c.Warnings = append(c.Warnings, Warning{Flag: flag, Reason: reason})
}

// AutoCompaction returns how much history automatic compaction retains: a duration in "periodic"
// mode, or a number of revisions in "revision" mode. Both are 0 if it is disabled. As in etcd, a
// number without a unit means hours in periodic mode.
func (c *Config) AutoCompaction() (period time.Duration, revisions int64, err error) {
	n, err := strconv.ParseInt(c.AutoCompactionRetention, 10, 64)
	if err != nil {
		if other, bad := strconv.ParseInt(c.AutoCompactionRetention, 0, 64); bad == nil { // accept 0x10 and 1_000, as YAML does
			n, err = other, nil
		}
	}
	switch {
	case err == nil && n >= 0 && c.AutoCompactionMode == "revision":
		return 0, n, nil
	case err == nil && n >= 0 && n <= math.MaxInt64/int64(time.Hour):
		return time.Duration(n) * time.Hour, 0, nil
	case err != nil && c.AutoCompactionMode != "revision":
		if period, err = time.ParseDuration(c.AutoCompactionRetention); err == nil && period >= 0 {
			return period, 0, nil
		}
	}
	valid := "a duration in hours, minutes or seconds, such as 24h or 30m"
	if c.AutoCompactionMode == "revision" {
		valid = "a number of revisions, such as 10000, because auto-compaction-mode is revision"
	}
	return 0, 0, fmt.Errorf("error parsing CompactionRetention: invalid %q: auto-compaction-retention takes %s", c.AutoCompactionRetention, valid)
}
