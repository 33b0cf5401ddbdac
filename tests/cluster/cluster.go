package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// Cluster is a set of members that are configured as one cluster.
type Cluster struct {
	Members []*Member
	// Network carries the traffic between members if Options.Network is set. Otherwise it is nil.
	Network *Network
	// Dir is the base directory of all members.
	Dir string

	opts      Options
	temporary bool
	http      *http.Client
	closeOnce sync.Once
}

// New allocates a cluster's directories, ports and names, but starts no process.
func New(opts Options) (*Cluster, error) {
	if err := opts.validate(); err != nil {
		return nil, err
	}
	bin, err := filepath.Abs(opts.Binary)
	if err != nil {
		return nil, fmt.Errorf("cluster: %w", err)
	}
	if _, err := os.Stat(bin); err != nil {
		return nil, fmt.Errorf("cluster: %w", err)
	}
	opts.Binary = bin
	c := &Cluster{Dir: opts.Dir, opts: opts}
	if c.Dir == "" {
		if c.Dir, err = os.MkdirTemp("", "kvd-cluster-"); err != nil {
			return nil, fmt.Errorf("cluster: %w", err)
		}
		c.temporary = true
	} else if c.Dir, err = filepath.Abs(c.Dir); err != nil {
		return nil, fmt.Errorf("cluster: %w", err)
	}
	c.opts.Token = cmp.Or(c.opts.Token, filepath.Base(c.Dir))
	tlsConf, err := c.TLSConfig()
	if err != nil {
		return nil, err
	}
	c.http = httpClient(tlsConf)
	if opts.Network {
		c.Network = newNetwork(c)
	}
	for i := range opts.Members {
		m, err := newMember(c, i)
		if err != nil {
			c.Close()
			return nil, err
		}
		c.Members = append(c.Members, m)
	}
	return c, nil
}

// Start creates a cluster, starts all its members, and waits until each is ready and healthy.
func Start(ctx context.Context, opts Options) (*Cluster, error) {
	c, err := New(opts)
	if err != nil {
		return nil, err
	}
	if err := c.StartAll(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// StartAll starts every member that is not running, and waits until all are ready and healthy.
func (c *Cluster) StartAll(ctx context.Context) error {
	for _, m := range c.Members {
		if m.Running() {
			continue
		}
		if err := m.Start(); err != nil {
			return err
		}
	}
	return c.each(func(m *Member) error {
		if err := m.WaitReady(ctx); err != nil {
			return err
		}
		return m.WaitHealthy(ctx)
	})
}

// StopAll sends SIGTERM to all members at once, and waits until they have exited.
func (c *Cluster) StopAll(ctx context.Context) error {
	return c.each(func(m *Member) error { return m.Stop(ctx) })
}

// KillAll kills every member with SIGKILL.
func (c *Cluster) KillAll() error { return c.each((*Member).Kill) }

// PauseAll pauses every member with SIGSTOP.
func (c *Cluster) PauseAll() error { return c.each((*Member).Pause) }

// ResumeAll resumes paused members.
func (c *Cluster) ResumeAll() error { return c.each((*Member).Resume) }

func (c *Cluster) each(fn func(*Member) error) error {
	errs := make([]error, len(c.Members))
	var wg sync.WaitGroup
	for i, m := range c.Members {
		wg.Go(func() { errs[i] = fn(m) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// Close kills all members. It removes the base directory if New created it, unless KVD_TEST_KEEP is
// set. It may be called more than once.
func (c *Cluster) Close() error {
	var err error
	c.closeOnce.Do(func() {
		err = c.KillAll()
		if c.Network != nil {
			c.Network.close()
		}
		for _, m := range c.Members {
			m.releasePorts()
		}
		if c.temporary && os.Getenv("KVD_TEST_KEEP") == "" {
			err = errors.Join(err, os.RemoveAll(c.Dir))
		}
	})
	return err
}

// Endpoints are the client URLs of all members.
func (c *Cluster) Endpoints() []string {
	var eps []string
	for _, m := range c.Members {
		eps = append(eps, m.ClientURL)
	}
	return eps
}

// Pids returns the process IDs of the running members.
func (c *Cluster) Pids() []int {
	var pids []int
	for _, m := range c.Members {
		if m.Running() {
			pids = append(pids, m.Pid())
		}
	}
	return pids
}

// CPU is the CPU time that the running members have used together.
func (c *Cluster) CPU() (time.Duration, error) {
	var sum time.Duration
	for _, pid := range c.Pids() {
		t, err := CPUTime(pid)
		if err != nil {
			return 0, err
		}
		sum += t
	}
	return sum, nil
}

// RSS is the resident memory of the running members together, in bytes.
func (c *Cluster) RSS() (int64, error) {
	var sum int64
	for _, pid := range c.Pids() {
		n, err := RSS(pid)
		if err != nil {
			return 0, err
		}
		sum += n
	}
	return sum, nil
}

// TLSConfig returns the TLS configuration for clients, or nil if the members do not use TLS.
func (c *Cluster) TLSConfig() (*tls.Config, error) {
	if c.opts.ClientTLS == nil {
		return nil, nil
	}
	return c.opts.ClientTLS.ClientConfig()
}

// Client connects a stock client to the given members, or to all members if none is given. The
// caller closes it.
func (c *Cluster) Client(members ...*Member) (*clientv3.Client, error) {
	conf, err := c.TLSConfig()
	if err != nil {
		return nil, err
	}
	return c.client(conf, members, func(m *Member) string { return m.ClientURL })
}

func (c *Cluster) client(conf *tls.Config, members []*Member, url func(*Member) string, options ...grpc.DialOption) (*clientv3.Client, error) {
	if len(members) == 0 {
		members = c.Members
	}
	var eps []string
	for _, m := range members {
		eps = append(eps, url(m))
	}
	cli, err := clientv3.New(clientv3.Config{
		Endpoints:            eps,
		TLS:                  conf,
		DialTimeout:          5 * time.Second,
		DialKeepAliveTime:    2 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
		Logger:               zap.NewNop(),
		// Limit the reconnect backoff. By default, a client can take minutes to reconnect to a
		// member that was down for a long time.
		DialOptions: append(options, grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 5 * time.Second,
		})),
	})
	if err != nil {
		return nil, fmt.Errorf("connecting to %v: %w", eps, err)
	}
	return cli, nil
}
