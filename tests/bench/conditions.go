package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
)

// conditions holds the network delay, disk delay and security settings under which all systems are
// measured.
type conditions struct {
	// rtt is the delay added to each round trip between members. syncDelay is the delay added to
	// each fsync.
	rtt, syncDelay time.Duration
	// proxy routes the peer links through a proxy even if rtt is 0, so that they can be stalled.
	proxy bool
	// secure enables authentication, and mutual TLS on all ports. If it is set, prepare fills in
	// certs.
	secure bool
	certs  *cluster.Certs
}

// cloudDelay is the delay that the -cloud flag adds to each round trip between members and to each
// fsync.
const cloudDelay = 2 * time.Millisecond

func (c *conditions) addFlags(fs *flag.FlagSet) {
	fs.DurationVar(&c.rtt, "rtt", 0, "round-trip `time` between members, added by a proxy on the peer links; client links stay fast")
	fs.DurationVar(&c.syncDelay, "sync", 0, "`time` that strace adds to each sync of a member")
	fs.BoolFunc("cloud", "the same as -rtt 2ms -sync 2ms", func(string) error {
		c.rtt, c.syncDelay = cloudDelay, cloudDelay
		return nil
	})
	fs.BoolVar(&c.secure, "secure", false, "use mutual TLS, and authenticate as a user with one role; only for single requests")
}

func (o *options) checkConditions() error {
	if o.rtt < 0 || o.syncDelay < 0 {
		return errors.New("-rtt and -sync must not be negative")
	}
	if o.secure && (slices.Contains(o.systems, kindEmpty) || slices.ContainsFunc(o.ops, func(op string) bool { return !slices.Contains(requestCells, op) })) {
		return fmt.Errorf("-secure needs -systems etcd,kvd, and -cells out of %v", requestCells)
	}
	if _, err := exec.LookPath("strace"); err != nil && o.syncDelay > 0 {
		return fmt.Errorf("-sync: %w", err)
	}
	return nil
}

// prepare creates the certificates in the directory of the run.
func (c *conditions) prepare(dir string) (err error) {
	if c.secure {
		c.certs, err = cluster.NewCerts(dir)
	}
	return err
}

// slowSyncs is a shell script that runs the program in $KVD_BENCH_SERVER under strace, which delays
// each fsync. With strace's -D flag, the program keeps the script's process ID, so the benchmark
// can measure and pause the program.
const slowSyncs = `#!/bin/sh
exec strace -D -f -qq --seccomp-bpf -o /dev/null -e signal=none -e trace=fsync,fdatasync \
  -e inject=fsync,fdatasync:delay_exit=%d "$KVD_BENCH_SERVER" "$@"
`

// apply sets the network proxy, TLS and fsync delay in the options of an etcd or kvd cluster.
func (c *conditions) apply(opts *cluster.Options) error {
	opts.Network, opts.ClientTLS, opts.PeerTLS = c.rtt > 0 || c.proxy, c.certs, c.certs
	if c.syncDelay == 0 {
		return nil
	}
	opts.Env = append(opts.Env, "KVD_BENCH_SERVER="+opts.Binary)
	opts.Binary = filepath.Join(opts.Dir, "slow-syncs")
	return os.WriteFile(opts.Binary, fmt.Appendf(nil, slowSyncs, c.syncDelay.Microseconds()), 0o700)
}

// clientFlags returns the TLS flags that kvctl needs to connect, or nil without TLS.
func (c *conditions) clientFlags() []string {
	if c.certs == nil {
		return nil
	}
	return []string{"--cacert=" + c.certs.CA, "--cert=" + c.certs.ClientCert, "--key=" + c.certs.ClientKey}
}

// enableAuth enables authentication, and gives the user named in the client certificate access to
// only the benchmark's keys.
func (s *system) enableAuth(ctx context.Context, o *options) error {
	for _, args := range [][]string{
		{"user", "add", "root", "--no-password"}, {"user", "grant-role", "root", "root"},
		{"role", "add", "bench"}, {"role", "grant-permission", "--prefix", "bench", "readwrite", keyPrefix},
		{"user", "add", "client", "--no-password"}, {"user", "grant-role", "client", "bench"}, {"auth", "enable"},
	} {
		if _, err := s.kvctl(ctx, o, args...); err != nil {
			return err
		}
	}
	return nil
}
