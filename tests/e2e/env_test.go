package e2e

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// env is a cluster and its clients. The tests in surfaceTests share one.
type env struct {
	cluster *cluster.Cluster
	cli     *clientv3.Client   // connected to all members
	pinned  []*clientv3.Client // one per member
	sharded bool
	tenant  string // empty for the host cluster; a tenant also listens on the first tenant port
	tests   int
}

// surfaceTests are the subtests of TestSurface, which cover etcd's API. They run in order, and each
// gets its own key prefix, p.
var surfaceTests = []struct {
	name string
	run  func(t *testing.T, e *env, p string)
}{
	{"RequestErrors", testRequestErrors},
	{"TxnErrors", testTxnErrors},
	{"PutGetDelete", testPutGetDelete},
	{"RevisionsAreDense", testRevisionsAreDense},
	{"EveryByteInKeys", testEveryByteInKeys},
	{"EmptyRanges", testEmptyRanges},
	{"OversizedRequests", testOversizedRequests},
	{"RangeMatchesModel", testRangeMatchesModel},
	{"OldRevisions", testOldRevisions},
	{"RangeStream", testRangeStream},
	{"TxnCompares", testTxnCompares},
	{"TxnEffects", testTxnEffects},
	{"TxnNested", testTxnNested},
	{"TxnOverRanges", testTxnOverRanges},
	{"TxnRepeatedChanges", testTxnRepeatedChanges},
	{"ConcurrentCounters", testConcurrentCounters},
	{"ReadYourWrites", testReadYourWrites},
	{"Serializable", testSerializable},
	{"WatchOrderAndKinds", testWatchOrderAndKinds},
	{"WatchPrevKVAndFilters", testWatchPrevKVAndFilters},
	{"WatchFromThePast", testWatchFromThePast},
	{"WatchLateRevision", testWatchLateRevision},
	{"WatchFromCompacted", testWatchFromCompacted},
	{"WatchFutureRevision", testWatchFutureRevision},
	{"WatchAtomic", testWatchAtomic},
	{"WatchFragments", testWatchFragments},
	{"WatchProgress", testWatchProgress},
	{"WatchCancel", testWatchCancel},
	{"WatchManyPerStream", testWatchManyPerStream},
	{"WatchRefusals", testWatchRefusals},
	{"WatchThroughAllMembers", testWatchThroughAllMembers},
	{"WatchSlowReader", testWatchSlowReader},
	{"ListThenWatch", testListThenWatch},
	{"LeaseLife", testLeaseLife},
	{"LeaseErrors", testLeaseErrors},
	{"LeaseAttachAndDetach", testLeaseAttachAndDetach},
	{"LeaseRevokeRevision", testLeaseRevokeRevision},
	{"LeaseOfKeysOnly", testLeaseOfKeysOnly},
	{"LeaseExpiry", testLeaseExpiry},
	{"LeaseKeepAlive", testLeaseKeepAlive},
	{"Mutex", testMutex},
	{"Election", testElection},
	{"STM", testSTM},
	{"Queues", testQueues},
	{"Barriers", testBarriers},
	{"LockService", testLockService},
	{"ElectionService", testElectionService},
	{"Compaction", testCompaction},
	{"MemberListAndStatus", testMemberListAndStatus},
	{"Alarms", testAlarms},
	{"HashKV", testHashKV},
	{"MoveLeader", testMoveLeader},
	{"Downgrade", testDowngrade},
	{"Health", testHealth},
	{"Etcdctl", testEtcdctl},
}

func TestSurface(t *testing.T) {
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: noFsync("--watch-progress-notify-interval=1s")})
	e := &env{cluster: c}
	e.connect(t, c.Client)
	t.Run("OneShard", e.surface)
	if binaries.kvd {
		e.sharded = true
		t.Run("ManyShards", e.surface)
	}
}

// startKvd starts a cluster for a test of kvd's own features, which is skipped on etcd.
func startKvd(t *testing.T, o cluster.Options) *env {
	t.Helper()
	onlyKvd(t)
	c := testcluster.Start(t, o)
	return &env{cluster: c, cli: testcluster.Client(t, c), sharded: true}
}

// connect creates e.cli, which uses all members, and one client per member in e.pinned.
func (e *env) connect(t *testing.T, client func(...*cluster.Member) (*clientv3.Client, error)) {
	connect := func(members ...*cluster.Member) *clientv3.Client {
		cli, err := client(members...)
		require.NoError(t, err)
		t.Cleanup(func() { cli.Close() })
		return cli
	}
	e.cli = connect()
	for _, m := range e.cluster.Members {
		e.pinned = append(e.pinned, connect(m))
	}
}

func (e *env) surface(t *testing.T) {
	for _, st := range surfaceTests {
		t.Run(st.name, func(t *testing.T) {
			e.tests++
			t.Cleanup(func() { e.restartExited(t) })
			st.run(t, e, fmt.Sprintf("test%03d/", e.tests))
		})
	}
}

// endpoints returns the client URLs of the cluster or tenant under test. For a tenant, the URLs use
// its own port instead of its host name, so that they need no DNS.
func (e *env) endpoints() (urls []string) {
	if e.tenant == "" {
		return e.cluster.Endpoints()
	}
	for _, m := range e.cluster.Members {
		urls = append(urls, m.TenantURL(1))
	}
	return urls
}

// peerURL returns a regular expression for the peer URL that the cluster or tenant under test
// reports for a member.
func (e *env) peerURL(m *cluster.Member) string {
	if e.tenant == "" {
		return regexp.QuoteMeta(m.PeerURL)
	}
	return `http://seat-[123]\.invalid:2380`
}

// restartExited fails the test if a member has exited, and restarts the member for the tests that
// follow.
func (e *env) restartExited(t *testing.T) {
	for _, m := range e.cluster.Members {
		if m.Running() {
			continue
		}
		t.Errorf("member %s ended (%v); end of its log:\n%s", m.Name, m.Process().Err(), m.LogTail(6<<10))
		if err := m.Start(); err != nil {
			t.Error(err)
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), testcluster.Timeout)
		assert.NoError(t, m.WaitHealthy(ctx))
		cancel()
	}
}

// split splits shards at the given keys. It does nothing unless e.sharded is set.
func (e *env) split(t *testing.T, keys ...string) {
	t.Helper()
	if !e.sharded {
		return
	}
	for _, key := range keys {
		if out, err := e.kvctl(t, "shard", "split", argument(key)); err != nil {
			t.Fatalf("splitting at %q: %v\n%s", key, err, out)
		}
	}
}

// argument formats a key for kvctl, as a quoted Go string if it has special bytes.
func argument(key string) string {
	if q := strconv.Quote(key); q != `"`+key+`"` {
		return q
	}
	return key
}

func (e *env) kvctl(t *testing.T, args ...string) (string, error) {
	t.Helper()
	if e.tenant != "" {
		args = append([]string{"--tenant=" + e.tenant}, args...)
	}
	return run(t, binaries.kvctl, append([]string{"--endpoints=" + strings.Join(e.cluster.Endpoints(), ",")}, args...)...)
}

// kv returns the raw gRPC client, for requests that the client library would not send.
func (e *env) kv() etcdserverpb.KVClient {
	return etcdserverpb.NewKVClient(e.cli.ActiveConnection())
}

func (e *env) put(t *testing.T, key, value string, opts ...clientv3.OpOption) int64 {
	t.Helper()
	resp, err := e.cli.Put(testcluster.Context(t), key, value, opts...)
	require.NoError(t, err, "put %q", key)
	return resp.Header.Revision
}

func (e *env) get(t *testing.T, key string, opts ...clientv3.OpOption) *clientv3.GetResponse {
	t.Helper()
	resp, err := e.cli.Get(testcluster.Context(t), key, opts...)
	require.NoError(t, err, "get %q", key)
	return resp
}

func (e *env) del(t *testing.T, key string, opts ...clientv3.OpOption) *clientv3.DeleteResponse {
	t.Helper()
	resp, err := e.cli.Delete(testcluster.Context(t), key, opts...)
	require.NoError(t, err, "delete %q", key)
	return resp
}

func (e *env) commit(t *testing.T, txn clientv3.Txn) *clientv3.TxnResponse {
	t.Helper()
	resp, err := txn.Commit()
	require.NoError(t, err, "txn")
	return resp
}

// revision returns the current revision, from a linearizable read.
func (e *env) revision(t *testing.T) int64 {
	t.Helper()
	return e.get(t, "no such key").Header.Revision
}

// wantStatus checks that err has the same gRPC code and message as want.
func wantStatus(t *testing.T, what string, err, want error) {
	t.Helper()
	got, w := status.Convert(err), status.Convert(want)
	if err == nil || got.Code() != w.Code() || got.Message() != w.Message() {
		t.Errorf("%s: got %v, want %v", what, err, want)
	}
}
