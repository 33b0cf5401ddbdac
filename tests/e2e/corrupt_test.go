package e2e

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/manager"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestReplicaWithMissingKeyRaisesCorruptAlarm removes a key from a stopped member's store. kvd must
// detect the divergence, name the member in an alarm and reject writes. With the initial corruption
// check, the member must not start.
func TestReplicaWithMissingKeyRaisesCorruptAlarm(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: []string{"--corrupt-check-time=500ms", "--initial-split-keys=m"}})
	cli := testcluster.Client(t, c)
	for i := range 20 {
		for _, k := range []string{"b", "y"} {
			_, err := cli.Put(testcluster.Context(t), fmt.Sprint(k, i), "v")
			require.NoError(t, err)
		}
	}
	// Comparing healthy replicas raises no alarm.
	waitUntil(t, "comparisons of healthy replicas", func() (bool, error) {
		sum := 0.0
		for _, m := range c.Members {
			n, err := probe.Metric(testcluster.Context(t), "kvd_integrity_comparisons_total", m)
			if err != nil {
				return false, err
			}
			sum += n
		}
		return sum >= 6, nil
	})
	if r, err := cli.AlarmList(testcluster.Context(t)); err != nil || len(r.Alarms) != 0 {
		t.Fatalf("alarms of healthy replicas: %v, %v", r, err)
	}

	bad := c.Members[2]
	st, err := cli.Status(testcluster.Context(t), bad.ClientURL)
	require.NoError(t, err)
	require.NoError(t, bad.Stop(testcluster.Context(t)))
	loseKey(t, bad, "b7")

	bad.SetArgs("--corrupt-check-time=500ms", "--initial-split-keys=m", "--feature-gates=InitialCorruptCheck=true")
	require.NoError(t, bad.Start())
	select {
	case <-bad.Process().Exited():
	case <-time.After(time.Minute):
		t.Fatal("a member with other data than all others serves, although it was told to compare it first")
	}
	if log := bad.Log(); !strings.Contains(log, "check this member's data") {
		t.Errorf("the log does not say why the member ended:\n%s", bad.LogTail(2<<10))
	}

	bad.SetArgs("--corrupt-check-time=500ms", "--initial-split-keys=m")
	require.NoError(t, bad.Start())
	var alarms []*etcdserverpb.AlarmMember
	waitUntil(t, "the alarm CORRUPT", func() (bool, error) {
		r, err := cli.AlarmList(testcluster.Context(t))
		if err != nil {
			return false, err
		}
		alarms = r.Alarms
		return len(alarms) > 0, nil
	})
	if len(alarms) != 1 || alarms[0].Alarm != etcdserverpb.AlarmType_CORRUPT || alarms[0].MemberID != st.Header.MemberId {
		t.Errorf("alarms %v, want CORRUPT of %x alone", alarms, st.Header.MemberId)
	}
	for _, m := range c.Members[:2] {
		one := testcluster.Client(t, c, m)
		waitUntil(t, "refused writes", func() (bool, error) {
			_, err := one.Put(testcluster.Context(t), "c", "v")
			if err != nil && !errors.Is(err, rpctypes.ErrCorrupt) {
				return false, fmt.Errorf("a write while data is corrupt: %w", err)
			}
			return err != nil, nil
		})
		if _, err := one.Get(testcluster.Context(t), "b7", clientv3.WithSerializable()); err != nil {
			t.Errorf("a read while data is corrupt: %v", err)
		}
	}
}

// TestReplicaWithMissingLeaseRaisesCorruptAlarm removes a lease record from a stopped member's
// store. kvd must detect the divergence, although all of the member's keys are intact.
func TestReplicaWithMissingLeaseRaisesCorruptAlarm(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: []string{"--corrupt-check-time=500ms"}})
	cli := testcluster.Client(t, c)
	lease, err := cli.Grant(testcluster.Context(t), 36000)
	must(t, "grant", err)
	_, err = cli.Put(testcluster.Context(t), "k", "v", clientv3.WithLease(lease.ID))
	must(t, "put", err)
	bad := c.Members[1]
	st, err := cli.Status(testcluster.Context(t), bad.ClientURL)
	must(t, "status", err)
	must(t, "stop", bad.Stop(testcluster.Context(t)))
	record := binary.BigEndian.AppendUint64([]byte("lease/"), uint64(lease.ID))
	removeFromStore(t, bad, "the record of the lease", func(store *mvcc.Store) (bool, error) {
		value, err := store.GetLocal(record)
		if value == nil || err != nil {
			return false, err
		}
		b := store.NewBatch()
		b.DeleteLocal(record)
		return true, b.Commit()
	})
	must(t, "start", bad.Start())
	waitUntil(t, "the alarm CORRUPT", func() (bool, error) {
		r, err := cli.AlarmList(testcluster.Context(t))
		if err != nil || len(r.Alarms) == 0 {
			return false, err
		}
		if len(r.Alarms) != 1 || r.Alarms[0].Alarm != etcdserverpb.AlarmType_CORRUPT || r.Alarms[0].MemberID != st.Header.MemberId {
			t.Errorf("alarms %v, want CORRUPT of %x alone", r.Alarms, st.Header.MemberId)
		}
		return true, nil
	})
}

// loseKey removes a key directly from a stopped member's store, bypassing all bookkeeping.
func loseKey(t *testing.T, m *cluster.Member, key string) {
	t.Helper()
	removeFromStore(t, m, "key "+key, func(store *mvcc.Store) (bool, error) {
		sn := store.NewSnapshot()
		head, err := sn.Head(keyspace.User([]byte(key)))
		sn.Close()
		if err != nil || !head.Exists {
			return false, err
		}
		b := store.NewBatch()
		b.DropSpan(keyspace.UserSpan([]byte(key), nil))
		return true, b.Commit()
	})
}

// removeFromStore calls take on each store of a stopped member, and checks that take removed a
// record from exactly one store.
func removeFromStore(t *testing.T, m *cluster.Member, what string, take func(*mvcc.Store) (taken bool, err error)) {
	t.Helper()
	dirs, err := filepath.Glob(filepath.Join(m.DataDir, manager.Dir, "*"))
	require.NoError(t, err)
	engine, err := mvcc.NewEngine(mvcc.EngineOptions{CacheBytes: 8 << 20, MemtableBudget: 16 << 20})
	require.NoError(t, err)
	defer engine.Close()
	lost := 0
	for _, dir := range dirs {
		if fi, err := os.Stat(dir); err != nil || !fi.IsDir() || filepath.Base(dir) == "marks" {
			continue
		}
		store, err := engine.Open(dir)
		require.NoError(t, err)
		taken, err := take(store)
		if taken {
			lost++
		}
		if err == nil {
			err = store.Flush()
		}
		require.NoError(t, errors.Join(err, store.Close()))
	}
	if lost != 1 {
		t.Fatalf("%s was in %d stores of %v", what, lost, dirs)
	}
}

// waitUntil waits until ok reports true. An error from ok fails the test at once.
func waitUntil(t *testing.T, what string, ok func() (bool, error)) {
	t.Helper()
	require.NoError(t, probe.Until(testcluster.Context(t), 100*time.Millisecond, func(context.Context) error {
		done, err := ok()
		require.NoError(t, err)
		if !done {
			return errors.New("timed out waiting for " + what)
		}
		return nil
	}))
}
