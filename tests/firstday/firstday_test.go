package firstday

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestOperatorCanRestoreReplaceMemberRenewCertsAndUpgrade runs an operator's first tasks on three
// members with TLS: it saves and restores a snapshot, replaces a member, renews certificates and
// upgrades.
func TestOperatorCanRestoreReplaceMemberRenewCertsAndUpgrade(t *testing.T) {
	if testing.Short() {
		t.Skip("two clusters of three")
	}
	programs, pki := install(t), t.TempDir()
	certs, err := cluster.NewCerts(pki)
	require.NoError(t, err)
	c := testcluster.New(t, cluster.Options{Binary: filepath.Join(programs, "kvd"), Members: 3, ClientTLS: certs, PeerTLS: certs})
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	sh := newShell(t, programs, "ETCDCTL_ENDPOINTS="+strings.Join(c.Endpoints(), ","),
		"ETCDCTL_CACERT="+certs.CA, "ETCDCTL_CERT="+certs.ClientCert, "ETCDCTL_KEY="+certs.ClientKey)
	began := time.Now()
	done := func(what string) {
		t.Logf("%s: %v", what, time.Since(began).Round(time.Millisecond))
		began = time.Now()
	}

	sh.run(t, `
kvctl put hello world
kvctl put zoo open
kvctl shard split m
kvctl endpoint health --cluster`)
	require.Equal(t, "world\n", sh.run(t, "kvctl get hello --print-value-only"))
	done("first keys")

	sh.run(t, `
kvctl snapshot save store.db
kvctl snapshot status store.db -w table
kvctl del hello`)
	restore(t, programs, filepath.Join(sh.dir, "store.db"))
	done("saved and restored")

	lost := c.Members[2]
	require.NoError(t, lost.Kill())
	require.NoError(t, os.RemoveAll(lost.DataDir))
	sh.run(t, "kvctl put hello again")
	sh.run(t, "kvctl member remove "+lost.Name)
	testcluster.Eventually(t, func(context.Context) error { // retry until members are connected for 5 s
		_, err := sh.try(t, "kvctl member add "+lost.Name+" --peer-urls="+lost.PeerURL)
		return err
	})
	lost.SetArgs("--initial-cluster-state=existing")
	require.NoError(t, lost.Start())
	require.NoError(t, lost.WaitReady(testcluster.Context(t)))
	awaitWhole(t, sh)
	done("lost and replaced a member")

	_, _, err = certs.Issue(pki, "server", cluster.Subject{CommonName: "renewed"})
	require.NoError(t, err)
	for _, m := range c.Members {
		require.Equal(t, "renewed", shownBy(t, certs, m))
	}
	sh.run(t, "kvctl put hello 'with new certificates'")
	done("renewed the certificates")

	next := filepath.Join(t.TempDir(), "kvd")
	if given := os.Getenv("KVD_TEST_NEXT"); given != "" {
		copyProgram(t, given, next)
	} else {
		copyProgram(t, filepath.Join(programs, "kvd"), next)
	}
	sh.run(t, `
kvctl endpoint health --cluster
kvctl snapshot save before-upgrade.db`)
	for _, m := range c.Members {
		require.NoError(t, m.Stop(testcluster.Context(t)))
		sh.run(t, "kvctl put hello 'without "+m.Name+"'")
		m.SetBinary(next)
		require.NoError(t, m.Start())
		require.NoError(t, m.WaitReady(testcluster.Context(t)))
		runs, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", m.Pid()))
		require.NoError(t, err)
		require.Equal(t, next, runs)
		sh.run(t, "kvctl endpoint health --cluster")
	}
	sh.run(t, "kvctl cluster versions")
	require.Equal(t, "without m3\nopen\n", sh.run(t, "kvctl get --prefix '' --print-value-only"))
	done("upgraded")
}

// restore restores a snapshot to a second cluster, and checks that this cluster has the keys from
// the time of the snapshot, including one that the first cluster has since deleted.
func restore(t *testing.T, programs, snapshot string) {
	t.Helper()
	c := testcluster.New(t, cluster.Options{Binary: filepath.Join(programs, "kvd"), Members: 3, Token: "restored"})
	initial := testcluster.InitialCluster(c.Members...)
	sh := newShell(t, programs, "ETCDCTL_ENDPOINTS="+strings.Join(c.Endpoints(), ","), "CLUSTER="+initial)
	for _, m := range c.Members {
		sh.run(t, fmt.Sprintf(`kvctl snapshot restore %s --name %s --data-dir %s --initial-cluster "$CLUSTER" \
  --initial-cluster-token restored --initial-advertise-peer-urls %s`, snapshot, m.Name, m.DataDir, m.PeerURL))
	}
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	require.Equal(t, "hello\nworld\nzoo\nopen\n", sh.run(t, "kvctl get --prefix ''"))
	require.NoError(t, c.StopAll(testcluster.Context(t)))
}

// awaitWhole waits until each shard has three replicas again.
func awaitWhole(t *testing.T, sh *shell) {
	t.Helper()
	testcluster.Eventually(t, func(context.Context) error {
		out, err := sh.try(t, "kvctl shard list -w json")
		if err != nil {
			return err
		}
		var shards []cluster.Shard
		if err := json.Unmarshal([]byte(out), &shards); err != nil {
			return err
		}
		if len(shards) != 2 {
			return fmt.Errorf("there are %d shards", len(shards))
		}
		return probe.Settled(shards, 3)
	})
}

// shownBy returns the common name of the certificate that a member presents.
func shownBy(t *testing.T, certs *cluster.Certs, m *cluster.Member) string {
	t.Helper()
	config, err := certs.ClientConfig()
	require.NoError(t, err)
	conn, err := tls.Dial("tcp", m.Address, config)
	require.NoError(t, err)
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0].Subject.CommonName
}
