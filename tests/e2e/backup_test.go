package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestContinuousBackupRestoresAnyRevisionAfterMemberKill writes to two shards while the member that
// writes the backup is killed. It restores random revisions and compares each with the cluster. The
// backup is encrypted, and recovers history that the cluster has lost.
func TestContinuousBackupRestoresAnyRevisionAfterMemberKill(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: noFsync("--initial-split-keys=m")})
	cli := testcluster.Client(t, c)
	place, key := "file://"+t.TempDir(), filepath.Join(t.TempDir(), "key.txt")
	pair, err := age.GenerateHybridIdentity()
	must(t, "make a key", err)
	must(t, "save the key", os.WriteFile(key, []byte("# mine\r\n"+pair.String()+"\r\n"), 0o600))
	kvctl := func(ctx context.Context, args ...string) (string, error) {
		out, err := c.Kvctl(ctx, binaries.kvctl, append(args, "--command-timeout=30s")...)
		if err != nil {
			err = fmt.Errorf("kvctl %s: %w: %s", strings.Join(args, " "), err, out)
		}
		return string(out), err
	}
	testcluster.AwaitNewestLevel(t, c)
	_, err = kvctl(testcluster.Context(t), "backup", "start", place, "--encrypt-to", pair.Recipient().String())
	must(t, "start", err)
	rng := rand.New(rand.NewPCG(1, 1))
	var written []int64
	writeSome := func(n int) (last int64) {
		lease, err := cli.Grant(testcluster.Context(t), 300)
		must(t, "grant", err)
		for range n {
			a, b := fmt.Sprintf("a%02d", rng.IntN(30)), fmt.Sprintf("z%02d", rng.IntN(30))
			ops := []clientv3.Op{clientv3.OpPut(a, fmt.Sprint(rng.Uint64())), clientv3.OpDelete(b)}
			if rng.IntN(2) == 0 {
				ops = []clientv3.Op{clientv3.OpDelete(a), clientv3.OpPut(b, fmt.Sprint(rng.Uint64()), clientv3.WithLease(lease.ID))}
			}
			// Retry until the transaction succeeds. An attempt whose response was lost may still
			// have been applied, which only adds a revision to the history.
			testcluster.Eventually(t, func(ctx context.Context) error {
				resp, err := cli.Txn(ctx).Then(ops...).Commit()
				if err == nil {
					last = resp.Header.Revision
				}
				return err
			})
			written = append(written, last)
		}
		return last
	}
	type told struct {
		Members []struct {
			Member   string
			Writing  bool
			Revision int64
		}
	}
	writer := func(ctx context.Context) (name string, stored int64, err error) {
		out, err := kvctl(ctx, "backup", "status", "-w", "json")
		if err != nil {
			return "", 0, err
		}
		var b told
		if err := json.Unmarshal([]byte(out), &b); err != nil {
			return "", 0, err
		}
		for _, m := range b.Members {
			if m.Writing && m.Revision >= stored {
				name, stored = m.Member, m.Revision
			}
		}
		if name == "" {
			return "", 0, errors.New("nobody writes the backup")
		}
		return name, stored, nil
	}
	awaitStored := func(revision int64) {
		t.Helper()
		testcluster.Eventually(t, func(ctx context.Context) error {
			if _, stored, err := writer(ctx); err != nil || stored < revision {
				return fmt.Errorf("stored up to %d of %d: %w", stored, revision, err)
			}
			return nil
		})
	}
	first := ""
	testcluster.Eventually(t, func(ctx context.Context) (err error) {
		first, _, err = writer(ctx)
		return err
	})
	// The backup may start in the middle of these writes, so they are not used as restore points.
	awaitStored(writeSome(40))
	written = nil
	awaitStored(writeSome(80))
	for _, m := range c.Members {
		if m.Name == first {
			writeSome(20) // the backup may not have all of these when the member is killed
			must(t, "kill", m.Kill())
		}
	}
	last := writeSome(40)
	awaitStored(last)

	// Restore the newest revision, one from around the kill (which may be a revision that the
	// failover skipped), and 100 random ones.
	chosen := []int64{last, last - 40 - rng.Int64N(20)}
	for _, i := range rng.Perm(len(written))[:100] {
		chosen = append(chosen, written[i])
	}
	for _, rev := range chosen {
		out := filepath.Join(t.TempDir(), "restored.db")
		_, err := kvctl(testcluster.Context(t), "backup", "restore", place, "--rev", fmt.Sprint(rev), "-o", out, "--identity", key)
		must(t, "restore", err)
		want, err := cli.Get(testcluster.Context(t), "\x00", clientv3.WithFromKey(), clientv3.WithRev(rev))
		must(t, "get", err)
		checkSnapshotState(t, out, rev, want.Kvs)
		if len(want.Kvs) == 0 {
			t.Error("there is nothing to compare")
		}
	}
	said, err := kvctl(testcluster.Context(t), "backup", "verify")
	if err == nil || !strings.Contains(err.Error(), "--identity") {
		t.Errorf("without a key it says %v: %s", err, said)
	}
	said, err = kvctl(testcluster.Context(t), "backup", "verify", "--identity", key)
	must(t, "verify", err)
	wantTexts(t, said, "can be restored", "The cluster has the same state")

	// Compact the cluster physically, so that the old revision exists only in the backup.
	to := last - 30
	was, err := cli.Get(testcluster.Context(t), "a", clientv3.WithPrefix(), clientv3.WithRev(to))
	must(t, "get", err)
	_, err = kvctl(testcluster.Context(t), "compaction", "--physical", fmt.Sprint(writeSome(1)))
	must(t, "compact", err)
	undo := []string{"undo", "a", "--prefix", "--to-rev", fmt.Sprint(to), "--yes", "--without-lease", "--with-leased"}
	if said, err := kvctl(testcluster.Context(t), undo...); err == nil {
		t.Errorf("the past is still there: %s", said)
	}
	said, err = kvctl(testcluster.Context(t), append(undo, "--from", place, "--identity", key)...)
	must(t, "undo from the backup", err)
	wantTexts(t, said, "This takes it back")
	is, err := cli.Get(testcluster.Context(t), "a", clientv3.WithPrefix())
	must(t, "get", err)
	if values(is.Kvs) != values(was.Kvs) || len(was.Kvs) == 0 {
		t.Errorf("there is %s, and there was %s", values(is.Kvs), values(was.Kvs))
	}
	_, err = kvctl(testcluster.Context(t), "backup", "stop")
	must(t, "stop", err)
}

// checkSnapshotState checks that a snapshot file is at the given revision and holds exactly the
// wanted keys, with their leases.
func checkSnapshotState(t *testing.T, path string, revision int64, want []*mvccpb.KeyValue) {
	t.Helper()
	r, err := etcdfile.Open(path)
	must(t, "open", err)
	defer r.Close()
	got, newest, leases := map[string]*mvccpb.KeyValue{}, int64(0), map[int64]bool{}
	must(t, "read", r.Rows(t.Context(), func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		newest = rev.Main
		delete(got, string(kv.Key))
		if !rev.Tombstone {
			got[string(kv.Key)] = &mvccpb.KeyValue{Key: []byte(string(kv.Key)), Value: []byte(string(kv.Value)),
				CreateRevision: kv.Create, ModRevision: kv.Mod, Version: kv.Version, Lease: kv.Lease}
		}
		return nil
	}))
	must(t, "leases", r.Leases(t.Context(), func(l etcdfile.Lease) error {
		leases[l.ID] = true
		return nil
	}))
	if newest != revision || len(got) != len(want) {
		t.Fatalf("revision %d with %d keys was restored, not %d with %d", newest, len(got), revision, len(want))
	}
	for _, kv := range want {
		if !proto.Equal(kv, got[string(kv.Key)]) || (kv.Lease != 0 && !leases[kv.Lease]) {
			t.Errorf("at revision %d there was %v, and %v was restored, with the leases %v", revision, kv, got[string(kv.Key)], leases)
		}
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the file holds secrets, and may be read by others: %v, %v", info, err)
	}
}
