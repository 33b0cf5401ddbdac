package migrate

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// undoTarget is a cluster in which a test makes mistakes and undoes them.
type undoTarget struct {
	*clientv3.Client
	t   *testing.T
	ctx context.Context
	// flags connect kvctl to the cluster, and from to its standby.
	flags, from []string
	cluster     *cluster.Cluster
	standby     *cluster.Cluster
	// copied is a client of the standby, and standbyFlags connect kvctl to the standby.
	copied       *clientv3.Client
	standbyFlags []string
}

func newUndoTarget(ctx context.Context, t *testing.T, o cluster.Options) *undoTarget {
	c := start(ctx, t, o)
	return &undoTarget{Client: testcluster.Client(t, c), t: t, ctx: ctx, cluster: c, flags: []string{"--endpoints", c.Endpoints()[0]}}
}

// guard starts a standby. With certs, which the cluster must already use, it enables
// authentication.
func (u *undoTarget) guard(certs *cluster.Certs) *undoTarget {
	o := cluster.Options{Binary: binaries.kvd, ClientTLS: certs, Args: []string{"--standby-of", u.cluster.Endpoints()[0]}}
	if certs != nil {
		testcluster.EnableAuth(u.t, u.Client, "secret")
		u.Client = testcluster.As(u.t, u.cluster, "root", "secret")
		password := filepath.Join(u.t.TempDir(), "password")
		require.NoError(u.t, os.WriteFile(password, []byte("secret"), 0o600))
		o.Args = append(o.Args, "--standby-user", "root", "--standby-password-file", password)
		for _, flag := range [][2]string{{"cacert", certs.CA}, {"cert", certs.ClientCert}, {"key", certs.ClientKey}, {"user", "root:secret"}} {
			u.standbyFlags, u.from = append(u.standbyFlags, "--"+flag[0], flag[1]), append(u.from, "--standby-"+flag[0], flag[1])
			if flag[0] != "user" {
				o.Args = append(o.Args, "--standby-"+flag[0], flag[1])
			}
		}
		u.flags = append(u.flags, u.standbyFlags...)
	}
	u.standby = start(u.ctx, u.t, o)
	u.from = append(u.from, "--from", u.standby.Endpoints()[0])
	u.standbyFlags = append(u.standbyFlags, "--endpoints", u.standby.Endpoints()[0])
	u.awaitCommand(u.standbyFlags, "standby", "status")
	u.copied = testcluster.Client(u.t, u.standby)
	if certs != nil {
		u.copied = testcluster.As(u.t, u.standby, "root", "secret")
	}
	return u
}

func (u *undoTarget) kvctl(flags []string, args ...string) (string, error) {
	out, err := exec.CommandContext(u.ctx, binaries.kvctl, slices.Concat(flags, args)...).CombinedOutput()
	return string(out), err
}

func (u *undoTarget) awaitCommand(flags []string, args ...string) {
	u.t.Helper()
	testcluster.EventuallyWithin(u.t, testTimeout/2, func(context.Context) error {
		if out, err := u.kvctl(flags, args...); err != nil {
			return fmt.Errorf("%s%w", out, err)
		}
		return nil
	})
}

// undo runs an undo that must succeed.
func (u *undoTarget) undo(format string, args ...any) string {
	u.t.Helper()
	out, err := u.tryUndo(format, args...)
	require.NoError(u.t, err, out)
	return out
}

func (u *undoTarget) tryUndo(format string, args ...any) (string, error) {
	return u.kvctl(u.flags, slices.Concat([]string{"undo", "--yes"}, strings.Fields(fmt.Sprintf(format, args...)), u.from)...)
}

func (u *undoTarget) refuses(reason, format string, args ...any) string {
	u.t.Helper()
	out, err := u.tryUndo(format, args...)
	require.Error(u.t, err, out)
	require.Contains(u.t, out, reason)
	return out
}

// follow runs the command that an undo has printed after a heading.
func (u *undoTarget) follow(printed, heading string) string {
	u.t.Helper()
	_, rest, found := strings.Cut(printed, heading+":\n  kvctl ")
	require.True(u.t, found, printed)
	line, _, _ := strings.Cut(rest, "\n")
	out, err := u.kvctl(u.flags, strings.Fields(strings.NewReplacer("PASSWORD", "secret", "'", "").Replace(line)+" --yes")...)
	require.NoError(u.t, err, "%s\n%s", line, out)
	return out
}

// commit executes operations in as few transactions as etcd allows, and returns the last revision.
func (u *undoTarget) commit(ops ...clientv3.Op) (revision int64) {
	u.t.Helper()
	for some := range slices.Chunk(ops, 100) {
		resp, err := u.Txn(u.ctx).Then(some...).Commit()
		require.NoError(u.t, err)
		revision = resp.Header.Revision
	}
	return revision
}

// state describes the values and leases of the keys with a prefix.
func (u *undoTarget) state(prefix string) map[string]string {
	keys := map[string]string{}
	for _, kv := range must(u.Get(u.ctx, prefix, clientv3.WithPrefix())).Kvs {
		keys[string(kv.Key)] = fmt.Sprintf("%.200s, %d bytes, lease %d", kv.Value, len(kv.Value), kv.Lease)
	}
	return keys
}

// compact discards the cluster's history once the standby has all of it.
func (u *undoTarget) compact() {
	revision := u.commit(clientv3.OpPut("compacted", ""))
	waitFor(u.ctx, u.t, "the standby has caught up", func() bool { return reached(u.ctx, u.copied) >= revision })
	must(u.Compact(u.ctx, revision))
}

// backUp starts the standby's backup, and returns its URL.
func (u *undoTarget) backUp() string {
	url := "file://" + u.t.TempDir()
	u.awaitCommand(u.standbyFlags, "backup", "start", url)
	return url
}

// awaitBackup waits until the backup has all of the cluster's writes.
func (u *undoTarget) awaitBackup(url string) {
	revision := fmt.Sprint(must(u.Get(u.ctx, "any")).Header.Revision)
	u.awaitCommand(u.standbyFlags, "backup", "snapshot")
	u.awaitCommand(nil, "backup", "restore", url, "--rev", revision, "-o", filepath.Join(u.t.TempDir(), "db"))
}

const reverses = "This takes it back"

func kubernetesObject(kind, namespace, name, more string) string {
	return fmt.Sprintf(`{"apiVersion":"v1","kind":%q,"metadata":{"namespace":%q,"name":%q,"uid":%[3]q%s}}`, kind, namespace, name, more)
}

func TestUndoIntoEtcdReleasesWithTLSAndAuthentication(t *testing.T) {
	for _, release := range testcluster.EtcdReleases {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			etcd, _ := testcluster.EtcdRelease(t, release)
			certs := must(cluster.NewCerts(t.TempDir()))
			u := newUndoTarget(testContext(t), t, cluster.Options{Binary: etcd, ClientTLS: certs}).guard(certs)
			backup := u.backUp()

			// The keys exceed both limits of a transaction.
			ops := []clientv3.Op{clientv3.OpPut("app/leased", "v", clientv3.WithLease(must(u.Grant(u.ctx, 600)).ID))}
			for i := range 300 {
				ops = append(ops, clientv3.OpPut(fmt.Sprint("app/", i), "v"))
			}
			to := u.commit(ops...)
			for i := range 3 {
				to = u.commit(clientv3.OpPut(fmt.Sprint("app/large", i), strings.Repeat("v", 1200<<10)))
			}
			before := u.state("app/")
			u.commit(clientv3.OpDelete("app/", clientv3.WithPrefix()))
			u.commit(clientv3.OpPut("app/1", "wrong"), clientv3.OpPut("app/new", "wrong"))
			after := u.state("app/")
			u.compact()
			out := u.undo("app/ --prefix --to-rev %d", to)
			require.Equal(t, before, u.state("app/"))
			require.NotContains(t, out, "secret")
			u.compact()
			u.follow(out, reverses)
			require.Equal(t, after, u.state("app/"))

			const shop = "/registry/namespaces/shop"
			u.commit(clientv3.OpPut(shop, kubernetesObject("Namespace", "", "shop", "")))
			u.commit(clientv3.OpPut("/registry/secrets/shop/db", kubernetesObject("Secret", "shop", "db", "")))
			before = u.state("/registry/")
			u.commit(clientv3.OpPut(shop, kubernetesObject("Namespace", "", "shop", `,"deletionTimestamp":"2027-01-01T00:00:00Z"`)))
			u.awaitBackup(backup) // the deletion spans two base snapshots
			u.commit(clientv3.OpDelete("/registry/", clientv3.WithPrefix()))
			u.compact()
			u.awaitBackup(backup)
			for _, u.from = range [][]string{{"--from", backup}, u.from} {
				out = u.undo("--namespace shop")
				require.Equal(t, before, u.state("/registry/"))
				out = u.follow(out, reverses)
				require.Empty(t, u.state("/registry/"))
				u.follow(out, reverses)
				require.Equal(t, before, u.state("/registry/"))
				u.commit(clientv3.OpDelete("/registry/", clientv3.WithPrefix()))
			}
		})
	}
}

func TestUndoIntoEtcdStopsFinishesAndReverses(t *testing.T) {
	t.Parallel()
	u := newUndoTarget(testContext(t), t, cluster.Options{Binary: binaries.etcd}).guard(nil)
	var ops []clientv3.Op
	for i := range 300 {
		ops = append(ops, clientv3.OpPut(fmt.Sprint("app/", i), "v"))
	}
	to := u.commit(append(ops, clientv3.OpPut("app/large", strings.Repeat("v", 200<<10)))...)
	before := u.state("app/")
	u.commit(clientv3.OpDelete("app/", clientv3.WithPrefix()))
	etcd := u.cluster.Members[0]
	// etcd will reject the transaction with the large value, after two others have succeeded.
	etcd.SetArgs("--max-request-bytes=100000")
	require.NoError(t, etcd.Kill())
	require.NoError(t, etcd.Restart(u.ctx))

	stopped := u.refuses("256 of 301 keys were written", "app/ --prefix --to-rev %d", to)
	u.commit(clientv3.OpPut("app/0", "newer"), clientv3.OpPut("app/other", "newer"))
	newer := u.state("app/")
	u.follow(stopped, "To reverse what was written")
	require.Equal(t, map[string]string{"app/0": newer["app/0"], "app/other": newer["app/other"]}, u.state("app/"))

	etcd.SetArgs()
	require.NoError(t, etcd.Kill())
	require.NoError(t, etcd.Restart(u.ctx))
	u.compact()
	require.Contains(t, u.follow(stopped, "To finish the undo"), "changed by another client")
	before["app/0"], before["app/other"] = newer["app/0"], newer["app/other"]
	require.Equal(t, before, u.state("app/"))
}

func TestUndoIntoEtcdWithLaggingStandbyAndOtherHistories(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	u := newUndoTarget(ctx, t, cluster.Options{Binary: binaries.etcd})
	link := newLink(t, u.cluster.Endpoints()[0])
	u.standby = start(ctx, t, cluster.Options{Binary: binaries.kvd, Args: []string{"--standby-of", link.URL}})
	u.copied, u.standbyFlags = testcluster.Client(t, u.standby), []string{"--endpoints", u.standby.Endpoints()[0]}
	u.awaitCommand(u.standbyFlags, "standby", "status")
	backup := u.backUp()
	sources := [][]string{{"--from", backup}, {"--from", u.standby.Endpoints()[0]}}
	u.commit(clientv3.OpPut("app/a", "1"), clientv3.OpPut("app/b", "1"), clientv3.OpPut("same", "1"))

	// Keep a copy of etcd's files, to take it back in time later.
	etcd, saved := u.cluster.Members[0], t.TempDir()
	require.NoError(t, etcd.Kill())
	require.NoError(t, os.CopyFS(saved, os.DirFS(etcd.DataDir)))
	require.NoError(t, etcd.Restart(ctx))
	to := u.commit(clientv3.OpPut("app/a", "2"))
	before := u.state("app/")
	u.compact()
	u.awaitBackup(backup)

	link.Cut()
	for _, u.from = range sources {
		unseen := u.commit(clientv3.OpPut("app/c", "unseen"))
		u.commit(clientv3.OpDelete("app/a"), clientv3.OpPut("app/b", "wrong"))
		must(u.Compact(ctx, unseen+1))
		u.undo("app/ --prefix --to-rev %d", to)
		require.Equal(t, before, u.state("app/"))
	}
	u.refuses("cannot read revision", "app/ --prefix --to-rev %d", to+2)
	u.refuses("", "app/ --prefix --to 0s")
	require.Equal(t, before, u.state("app/"))

	other := newUndoTarget(ctx, t, cluster.Options{Binary: binaries.etcd})
	for _, other.from = range sources {
		other.refuses("the endpoints belong to cluster", "app/ --prefix --to-rev 2")
	}

	require.NoError(t, etcd.Kill())
	require.NoError(t, os.RemoveAll(etcd.DataDir))
	require.NoError(t, os.CopyFS(etcd.DataDir, os.DirFS(saved)))
	require.NoError(t, etcd.Restart(ctx))
	u.refuses("as after a restore", "app/ --prefix --to-rev 2")
	for range 5 {
		to = u.commit(clientv3.OpPut("elsewhere", "1"))
	}
	u.refuses("differs at revision", "unrelated --to-rev 2")
	must(u.Compact(ctx, to))
	for _, u.from = range sources {
		u.refuses("differs at revision", "app/ --prefix --to-rev 2")
	}
	require.Equal(t, to, must(u.Get(ctx, "any")).Header.Revision)
}

// TestUndoIntoEtcdMatchesUndoInKvd makes the same random writes in etcd and in kvd, undoes them
// with the same options, and reverses that after further writes.
func TestUndoIntoEtcdMatchesUndoInKvd(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	etcd := newUndoTarget(ctx, t, cluster.Options{Binary: binaries.etcd, Args: []string{"--unsafe-no-fsync"}}).guard(nil)
	kvd := newUndoTarget(ctx, t, cluster.Options{Binary: binaries.kvd, Args: []string{"--unsafe-no-fsync"}})
	written := 0
	for seed := range uint64(20) {
		var states [2][]map[string]string
		for i, u := range []*undoTarget{etcd, kvd} {
			r, prefix := rand.New(rand.NewPCG(seed, 117)), fmt.Sprintf("/%d/", seed)
			lasting, expiring := int64(2*seed+1), int64(2*seed+2)
			for _, id := range []int64{lasting, expiring} {
				must(pb.NewLeaseClient(u.ActiveConnection()).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: 600}))
			}
			to := u.writeRandomly(r, prefix, 40, lasting, expiring)
			must(u.Revoke(ctx, clientv3.LeaseID(expiring)))
			options := fmt.Sprintf("--until-rev %d", u.writeRandomly(r, prefix, 20, lasting))
			u.writeRandomly(r, prefix, r.IntN(6), lasting)
			for _, flag := range []string{"--deleted-only", "--without-lease", "--with-leased", "--namespace shop"} {
				if r.IntN(4) == 0 {
					options += " " + flag
				}
			}
			if r.IntN(2) == 0 && u == etcd {
				u.compact()
			}
			out := u.undo("%s --prefix --to-rev %d %s", prefix, to, options)
			states[i] = append(states[i], u.state(prefix))
			if strings.Contains(out, reverses) {
				written++
				u.commit(clientv3.OpPut(fmt.Sprint(prefix, "plain/", r.IntN(10)), "newer"))
				u.follow(out, reverses)
				states[i] = append(states[i], u.state(prefix))
			}
		}
		require.Equal(t, states[1], states[0], "seed %d", seed)
	}
	require.Greater(t, written, 30)
}

// writeRandomly changes plain keys, Kubernetes objects and a large directory. It returns the last
// revision.
func (u *undoTarget) writeRandomly(r *rand.Rand, prefix string, writes int, leases ...int64) (revision int64) {
	for range writes {
		name := fmt.Sprint(r.IntN(10))
		key, value := prefix+"plain/"+name, fmt.Sprint(r.IntN(3))
		var options []clientv3.OpOption
		switch namespace := []string{"shop", "blog"}[r.IntN(2)]; r.IntN(12) {
		case 0:
			var ops []clientv3.Op
			for i := range 150 {
				ops = append(ops, clientv3.OpPut(fmt.Sprint(prefix, "many/", i), value))
			}
			u.commit(ops...)
			key = prefix + "many/1"
		case 1, 2:
			options = append(options, clientv3.WithLease(clientv3.LeaseID(leases[r.IntN(len(leases))])))
		case 3, 4, 5, 6:
			more := []string{"", `,"generation":2`, `,"deletionTimestamp":"2027-01-01T00:00:00Z"`}[r.IntN(3)]
			key, value = prefix+"secrets/"+namespace+"/"+name, kubernetesObject("Secret", namespace, name+fmt.Sprint(r.IntN(4)/3), more)
		}
		op := clientv3.OpPut(key, value, options...)
		if r.IntN(3) == 0 {
			op = clientv3.OpDelete(key, clientv3.WithPrefix())
		}
		revision = u.commit(op)
	}
	return revision
}
