package embed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/netutil"
	"github.com/kvd-io/kvd/server"
)

// Config configures a member.
type Config struct {
	// DataDir is the member's data directory. It is required. A member that is started again with
	// the same directory keeps its data.
	DataDir string
	// Flags are further settings in kvd's command-line syntax, such as
	// "--max-request-bytes=4194304". Environment variables and logging flags are ignored, and a
	// configuration file is rejected.
	//
	// Without address flags, the member listens on free ports of 127.0.0.1, which change with each
	// start. A member of a multi-member cluster needs flags for its peer URLs, so that the others
	// can find it.
	Flags []string
	// Logger receives the member's log. If nil, nothing is logged.
	Logger *zap.Logger
}

// Member is a started member. Its methods are safe for concurrent use.
type Member struct {
	endpoints []string
	ready     chan struct{}
	done      chan struct{}
	stop      context.CancelFunc
	// err is set before done is closed.
	err error
}

// Start starts a member and returns immediately. The member serves once a quorum is running. An
// error means that the configuration is invalid and nothing was started.
func Start(c Config) (*Member, error) {
	cfg, err := c.settings()
	if err != nil {
		return nil, fmt.Errorf("kvd: %w", err)
	}
	if err := server.Prepare(cfg); err != nil {
		return nil, fmt.Errorf("kvd: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	m := &Member{
		endpoints: cfg.AdvertiseClientURLs.StringSlice(),
		ready:     make(chan struct{}), done: make(chan struct{}), stop: cancel,
	}
	go m.run(ctx, cfg)
	return m, nil
}

// Ready is closed once the member serves clients.
func (m *Member) Ready() <-chan struct{} { return m.ready }

// Done is closed once the member has stopped: after Close, a failed start or a fatal error.
func (m *Member) Done() <-chan struct{} { return m.done }

// Err returns the error that stopped the member. It is nil until Done is closed, and after Close.
func (m *Member) Err() error {
	select {
	case <-m.done:
		return m.err
	default:
		return nil
	}
}

// Endpoints returns the member's client URLs, for clientv3.Config.
func (m *Member) Endpoints() []string { return append([]string(nil), m.endpoints...) }

// Close stops the member and waits until it has stopped. That may take a few seconds, because the
// member finishes its requests and transfers its shards to other members. Close may be called at
// any time and repeatedly.
func (m *Member) Close() {
	m.stop()
	<-m.done
}

func (m *Member) run(ctx context.Context, cfg *config.Config) {
	defer close(m.done)
	defer m.stop()
	running, err := server.Start(ctx, cfg)
	if err != nil {
		if ctx.Err() == nil {
			m.err = fmt.Errorf("kvd: failed to start: %w", err)
		}
		return
	}
	close(m.ready)
	select {
	case <-ctx.Done():
	case err := <-running.Stopped():
		m.err = fmt.Errorf("kvd: the member has stopped: %w", err)
	}
	running.Close()
}

// settings parses the flags as the kvd command does.
func (c *Config) settings() (*config.Config, error) {
	if c.DataDir == "" {
		return nil, errors.New("embed.Config.DataDir is empty: set it to a directory for the data")
	}
	invocation, err := config.Inspect(append([]string{"--data-dir=" + c.DataDir}, c.Flags...), nil)
	if invocation != nil && invocation.Config != nil && invocation.Config.File != "" {
		return nil, errors.New("embed.Config.Flags must not specify a configuration file, " +
			"because it would override the data directory: pass its settings as flags")
	}
	if err != nil {
		return nil, err
	}
	cfg := invocation.Config
	if cfg == nil {
		return nil, errors.New("embed.Config.Flags must not request the help or the version")
	}
	cfg.DataDir = c.DataDir
	cfg.Logger = cmp.Or(c.Logger, zap.NewNop())
	return cfg, choosePorts(cfg)
}

// choosePorts selects free ports for the URLs that no flag sets.
func choosePorts(cfg *config.Config) error {
	told := func(flags ...string) bool {
		return slices.ContainsFunc(flags, cfg.Explicit)
	}
	ports, err := netutil.FindFreePorts(0, 0)
	if err != nil {
		return err
	}
	at := func(port int) types.URLs {
		return types.MustNewURLs([]string{fmt.Sprintf("http://127.0.0.1:%d", port)})
	}
	if !told("listen-client-urls", "advertise-client-urls") {
		cfg.ListenClientURLs, cfg.AdvertiseClientURLs = at(ports[0]), at(ports[0])
	}
	if !told("listen-peer-urls", "initial-advertise-peer-urls", "initial-cluster", "join", "discovery-srv") {
		cfg.ListenPeerURLs, cfg.AdvertisePeerURLs = at(ports[1]), at(ports[1])
		cfg.InitialCluster = cfg.Name + "=" + at(ports[1]).String()
	}
	return nil
}
