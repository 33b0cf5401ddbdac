package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

// splitKeys are the shard boundaries for -mode=split, in the syntax of --initial-split-keys. They
// are chosen so that the keys in etcd's tests fall into several shards. Each boundary equals one of
// those keys or lies between two of them.
//
// etcd's tests use these keys: a, b, c, d, c/abc, foo, foo/abc, foo1 to foo3, fop, key, key1 to
// key3, and 1st_test to 4th_test.
const splitKeys = `2,b,c,c/,foo,foo/,foo2,fop,key1,key2`

// mode is a configuration of kvd on which etcd's tests run, such as one shard, several shards or a
// tenant.
type mode struct {
	name string
	env  []string
	// onTenant is set if the tests run against a tenant. The etcd binary is then tests/tenantetcd.
	onTenant bool
}

var modes = []mode{
	{name: "one"},
	{name: "split", env: []string{"KVD_INITIAL_SPLIT_KEYS=" + splitKeys}},
	{name: "tenant", onTenant: true},
}

// isMeant reports whether the given mode name selects m. The name comes from the -mode flag or from
// expected.txt. The special name "both" selects the modes "one" and "split".
func (m mode) isMeant(word string) bool { return word == m.name || (word == "both" && !m.onTenant) }

// acrossShards lists the etcd tests that are most useful on a cluster with several shards
// (-mode=split). Either their keys span several shards, or they use state that is kept per shard.
// They are about half of all tests.
var acrossShards = []string{
	"TestAlarm",
	"TestAuthWriteKey", "TestAuthTxn", "TestAuthPrefixPerm", "TestAuthRoleRevokeDuringOps", "TestAuthRevokeWithDelete",
	"TestAuthLeaseKeepAlive", "TestAuthLeaseTimeToLive", "TestAuthLeaseTimeToLiveExpired", "TestAuthLeaseGrantLeases",
	"TestAuthLeaseRevoke", "TestAuthCompact", "TestAuthRevisionConsistency",
	"TestCompact", "TestDefragOnline", "TestEndpointStatus", "TestEndpointHashKV", "TestHashKVWithRootAuth",
	"TestVerifyHashKVAfterCompact", "TestVerifyHashKVAfterTwoCompactsOnTombstone",
	"TestVerifyHashKVAfterCompactOnLastTombstone", "TestVerifyHashKVAfterCompactAndDefrag",
	"TestKVPut", "TestKVGet", "TestKVGetStream", "TestKVDelete", "TestKVGetNoQuorum",
	"TestLeaseGrantTimeToLive", "TestLeaseGrantAndList", "TestLeaseGrantTimeToLiveExpired", "TestLeaseGrantKeepAliveOnce",
	"TestLeaseGrantRevoke",
	"TestMemberAdd", "TestMemberRemove", "TestStatus", "TestTxnSucc", "TestTxnFail", "TestWaitLeader_MemberStop", "TestWatch",
}

type options struct {
	kvd, dir, expected, mode, run string
	half, apart                   bool
	parallel                      int
	timeout                       time.Duration
}

func main() {
	var o options
	flag.StringVar(&o.kvd, "kvd", "../../bin/kvd", "the kvd binary")
	flag.StringVar(&o.dir, "dir", "../../bin/etcd-suite", "where the other binaries and the logs go")
	flag.StringVar(&o.expected, "expected", "expected.txt", "the list of tests that are known to fail")
	flag.StringVar(&o.mode, "mode", "one", "one (shard), split (key space), both of these, or tenant")
	flag.StringVar(&o.run, "run", ".", "regular expression that chooses tests")
	flag.BoolVar(&o.half, "half", false, "only the tests whose keys lie in several shards in mode split")
	flag.IntVar(&o.parallel, "parallel", 1, "how many tests run at once; has no effect unless -apart gives each its own network")
	flag.BoolVar(&o.apart, "apart", false, "give each test a network of its own where the machine allows it, so that this run waits for no other; it needs a -dir of its own")
	flag.DurationVar(&o.timeout, "timeout", 30*time.Minute, "how long a mode may take")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, &o); err != nil {
		fmt.Fprintln(os.Stderr, "test-etcd:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o *options) error {
	if o.parallel < 1 {
		return fmt.Errorf("-parallel must be at least 1, not %d", o.parallel)
	}
	chosen, err := o.modes()
	if err != nil {
		return err
	}
	pattern, err := regexp.Compile(o.run)
	if err != nil {
		return fmt.Errorf("-run: %w", err)
	}
	list, err := readExpected(o.expected)
	if err != nil {
		return err
	}
	apart := o.apart && givesNetworks(ctx)
	if !apart {
		o.parallel = 1 // all tests use the same ports
		unlock, err := lockPorts(ctx)
		if err != nil {
			return err
		}
		defer unlock()
		if err := awaitPorts(ctx); err != nil {
			return err
		}
	}
	s, err := build(ctx, o)
	if err != nil {
		return err
	}
	defer s.close()
	s.apart = apart
	all, err := s.list(ctx)
	if err != nil {
		return err
	}
	names, err := choose(all, pattern, o.half)
	if err != nil {
		return err
	}
	if err := list.unknown(all); err != nil {
		return err
	}
	var wrong []string
	for _, m := range chosen {
		started := time.Now()
		results, err := s.run(ctx, m, names, o.parallel, o.timeout)
		if err != nil {
			return fmt.Errorf("mode %s: %w", m.name, err)
		}
		wrong = append(wrong, report(m.name, names, results, list, time.Since(started), s.log(m))...)
	}
	if len(wrong) > 0 {
		return fmt.Errorf("not as %s says:\n  %s", o.expected, strings.Join(wrong, "\n  "))
	}
	return nil
}

// choose returns the names of the tests to run, in the order of etcd's suite.
func choose(all []string, pattern *regexp.Regexp, half bool) ([]string, error) {
	if half {
		for _, name := range acrossShards {
			if !slices.Contains(all, name) {
				return nil, fmt.Errorf("etcd's suite has no test %s", name)
			}
		}
	}
	var names []string
	for _, name := range all {
		if pattern.MatchString(name) && (!half || slices.Contains(acrossShards, name)) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil, errors.New("no test is chosen")
	}
	return names, nil
}

func (o *options) modes() ([]mode, error) {
	var chosen []mode
	for _, m := range modes {
		if m.isMeant(o.mode) {
			chosen = append(chosen, m)
		}
	}
	if chosen == nil {
		return nil, fmt.Errorf("-mode %q is none of one, split, both and tenant", o.mode)
	}
	return chosen, nil
}
