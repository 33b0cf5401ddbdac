package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
)

// system is a running cluster under test: etcd, kvd or the empty server.
type system struct {
	name    string // as printed: etcd, kvd/8, empty
	kind    string
	shards  int // number of shards, for kvd only
	cluster *cluster.Cluster
	connect connector
	// tls is the clients' TLS configuration. It is nil unless the -secure flag is set.
	tls *tls.Config
	// limit enforces the -memory-limit flag, and is nil if that flag is not set. groups is the
	// common path prefix of the members' cgroups.
	limit  *memoryLimit
	groups string
}

const (
	kindEtcd  = "etcd"
	kindKvd   = "kvd"
	kindEmpty = "empty"
)

// loadingTime is the time allowed for loading one key, from which the startup timeout is computed.
const loadingTime = 200 * time.Microsecond

// startSystem starts a cluster and fills it with the keys that the benchmarks read and overwrite.
func startSystem(ctx context.Context, o *options, name, kind string, shards, members int) (*system, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute+time.Duration(o.load.keys*max(1, o.load.versions))*loadingTime)
	defer cancel()
	s := &system{name: name, kind: kind, shards: shards, limit: o.limit}
	opts := cluster.Options{Members: members, Dir: fmt.Sprintf("%s/%s-%d", o.dir, strings.ReplaceAll(name, "/", "-"), members)}
	if err := os.MkdirAll(opts.Dir, 0o700); err != nil {
		return nil, err
	}
	switch kind {
	case kindEmpty:
		self, err := os.Executable()
		if err != nil {
			return nil, err
		}
		opts.Binary = self
		opts.Env = []string{"GOGC=400", "GOMEMLIMIT=1GiB", emptyEnv + "=1"}
		opts.Args = []string{fmt.Sprintf("--value-bytes=%d", o.load.valueBytes)}
	case kindEtcd, kindKvd:
		opts.Binary = o.etcd
		if kind == kindKvd {
			opts.Binary = o.kvd
		}
		if err := o.conditions.apply(&opts); err != nil {
			return nil, err
		}
		opts.Args = append(opts.Args, fmt.Sprintf("--quota-backend-bytes=%d", o.quota))
		if o.profileDir != "" {
			opts.Args = append(opts.Args, "--enable-pprof")
		}
		if o.load.bulk {
			opts.Args = append(opts.Args, fmt.Sprintf("--max-txn-ops=%d", bulkTxn))
		}
		if (o.spread || o.load.bulk) && shards > 1 {
			opts.Args = append(opts.Args, "--initial-split-keys="+strings.Join(s.bounds(o.load), ","))
		}
	}
	if s.limit != nil {
		self, err := os.Executable()
		if err != nil {
			return nil, err
		}
		s.groups = filepath.Join(s.limit.dir, filepath.Base(opts.Dir)) + "-"
		opts.Env = append(opts.Env, groupEnv+"="+s.groups, programEnv+"="+opts.Binary)
		opts.Binary = self
	}
	c, err := cluster.New(opts)
	if err != nil {
		return nil, err
	}
	s.cluster = c
	if s.limit != nil {
		for _, m := range c.Members {
			if err := s.limit.add(s.groups + m.Name); err != nil {
				s.close()
				return nil, err
			}
		}
	}
	if err := s.start(ctx, o); err != nil {
		s.close()
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if c.Network != nil {
		c.Network.DelayAll(o.rtt / 2)
	}
	return s, nil
}

func (s *system) start(ctx context.Context, o *options) (err error) {
	if s.tls, err = s.cluster.TLSConfig(); err != nil {
		return err
	}
	s.connect = dial(s.tls)
	if s.kind == kindEmpty {
		for _, m := range s.cluster.Members {
			if err := m.Start(); err != nil {
				return err
			}
		}
		for _, m := range s.cluster.Members {
			if err := m.WaitReady(ctx); err != nil {
				return err
			}
		}
		return nil
	}
	if err := s.cluster.StartAll(ctx); err != nil {
		return err
	}
	if o.spread && s.shards > 0 {
		if err := s.spread(ctx, o); err != nil {
			return err
		}
	}
	if err := s.preload(ctx, o.load); err != nil {
		return err
	}
	// With the -spread flag or a bulk load, the members were started with --initial-split-keys, so
	// the shards already exist.
	if !o.spread && !o.load.bulk {
		if err := s.split(ctx, o); err != nil {
			return err
		}
	}
	if o.secure {
		return s.enableAuth(ctx, o)
	}
	return nil
}

const (
	// bulkTxn is the maximum number of keys per transaction in a bulk load. bulkBytes keeps a
	// transaction below the members' request limit of 1.5 MiB.
	bulkTxn   = 2000
	bulkBytes = 1 << 20

	// nextVersion makes each version of a key get a different value. It is added to the index into
	// the list of prepared values for each new version.
	nextVersion = 61
)

// preload writes all keys in order, and repeats that for each of cfg.versions. A transaction holds
// up to 100 keys, or up to bulkTxn keys in a bulk load. Its size is also limited to bulkBytes.
// Loading is fastest before the store is split into shards.
func (s *system) preload(ctx context.Context, cfg loadConfig) error {
	cli, err := s.cluster.Client()
	if err != nil {
		return err
	}
	defer cli.Close()
	const parallel = 8
	most := 100
	if cfg.bulk {
		most = bulkTxn
	}
	perTxn := min(most, max(1, bulkBytes/(cfg.valueBytes+2*keyLen)))
	same := strings.Repeat("v", cfg.valueBytes)
	value := func(int) string { return same }
	switch {
	case len(cfg.values) > 0:
		value = func(i int) string { return string(cfg.values[i%len(cfg.values)]) }
	case cfg.bulk:
		value = func(i int) string { return string(document(i, cfg.valueBytes)) }
	}
	errs := make(chan error, parallel)
	for p := range parallel {
		go func() {
			for version := range max(1, cfg.versions) {
				for first := p * perTxn; first < cfg.keys; first += parallel * perTxn {
					var ops []clientv3.Op
					for i := first; i < min(first+perTxn, cfg.keys); i++ {
						ops = append(ops, clientv3.OpPut(string(benchKey(i)), value(i+version*nextVersion)))
					}
					if _, err := cli.Txn(ctx).Then(ops...).Commit(); err != nil {
						errs <- fmt.Errorf("loading keys: %w", err)
						return
					}
				}
			}
			errs <- nil
		}()
	}
	var all error
	for range parallel {
		all = errors.Join(all, <-errs)
	}
	return all
}

// bounds returns the split keys, which are the start keys of all shards except the first.
func (s *system) bounds(cfg loadConfig) (all []string) {
	for i := 1; i < s.shards; i++ {
		if cfg.cut != nil {
			all = append(all, cfg.cut(float64(i)/float64(s.shards)))
			continue
		}
		all = append(all, string(benchKey(cfg.keys*i/s.shards)))
	}
	return all
}

// split splits the loaded store into s.shards shards.
func (s *system) split(ctx context.Context, o *options) error {
	for _, key := range s.bounds(o.load) {
		if _, err := s.kvctl(ctx, o, "shard", "split", key); err != nil {
			return err
		}
	}
	if s.shards == 0 {
		return nil
	}
	list, err := s.cluster.Shards(ctx, o.kvctl, o.clientFlags()...)
	if err != nil {
		return err
	}
	if len(list) < s.shards {
		return fmt.Errorf("%d shards, %d were asked for", len(list), s.shards)
	}
	return nil
}

func (s *system) kvctl(ctx context.Context, o *options, args ...string) ([]byte, error) {
	return s.cluster.Kvctl(ctx, o.kvctl, append(o.clientFlags(), args...)...)
}

// thaw resumes the paused processes of a system, and waits until every member serves a write and a
// linearizable read.
func (s *system) thaw(ctx context.Context) error {
	if err := s.cluster.ResumeAll(); err != nil {
		return err
	}
	if s.kind == kindEmpty {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 90*time.Second)
	defer cancel()
	for _, m := range s.cluster.Members {
		cli, err := s.cluster.Client(m)
		if err != nil {
			return err
		}
		err = untilDone(ctx, func(ctx context.Context) error {
			if _, err := cli.Put(ctx, keyPrefix+"thaw", ""); err != nil {
				return err
			}
			_, err := cli.Get(ctx, keyPrefix+"thaw")
			return err
		})
		cli.Close()
		if err != nil {
			return fmt.Errorf("%s after it was frozen: %w; end of the log of %s:\n%s", s.name, err, m.Name, m.LogTail(4096))
		}
	}
	return nil
}

// untilDone calls fn, with a short timeout for each attempt, until it succeeds or ctx ends.
func untilDone(ctx context.Context, fn func(context.Context) error) error {
	return poll(ctx, 10*time.Millisecond, func() error {
		try, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		return fn(try)
	})
}

// poll calls fn until it succeeds, with a pause after each failure. If ctx ends first, poll returns
// the last error.
func poll(ctx context.Context, pause time.Duration, fn func() error) error {
	for {
		err := fn()
		if err == nil {
			return nil
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return err
		}
	}
}

func (s *system) members() int { return len(s.cluster.Members) }

func (s *system) freeze() error { return s.cluster.PauseAll() }

// close stops the members, and removes their data and control groups.
func (s *system) close() {
	s.cluster.Close()
	os.RemoveAll(s.cluster.Dir)
	if s.limit == nil {
		return
	}
	for _, m := range s.cluster.Members {
		s.limit.remove(s.groups+m.Name, fmt.Sprintf("%s of %s", m.Name, s.name))
	}
}
