package status

import (
	"bytes"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// page returns the status code and body of an HTTP endpoint, or 0 if the request fails.
func page(t *testing.T, m *cluster.Member, path string) (code int, body string) {
	code, body, err := probe.Get(testcluster.Within(t, 5*time.Second), http.DefaultClient, m.ClientURL+path)
	if err != nil {
		return 0, err.Error()
	}
	return code, body
}

// TestSafeToStopCommandAgreesWithStatusCommandAndReadyz checks that safe-to-stop, status, member
// removal and readiness agree with each other and are correct.
func TestSafeToStopCommandAgreesWithStatusCommandAndReadyz(t *testing.T) {
	p := start(t, cluster.Options{Members: 3, Args: []string{"--initial-split-keys=m"}})
	m1, m2, m3 := p.Members[0], p.Members[1], p.Members[2]
	both := []*cluster.Member{m1, m2}
	p.waitHealthy(t)

	said, code := p.run(t, p.Members, "member", "safe-to-stop", m2.Name)
	require.Zero(t, code, said)
	require.Contains(t, said, "yes: "+m2.Name+" may stop now")
	said, code = p.run(t, p.Members, "member", "safe-to-stop", m2.Name, m3.Name, "--wait")
	require.Equal(t, 1, code, "two of three are too many, however long one waits: %s", said)
	_, code = p.run(t, p.Members, "member", "safe-to-stop", "nobody", "--wait")
	require.Equal(t, 128, code)

	require.NoError(t, m3.Kill())
	p.waitForStatus(t, 1, m3.Name+" is down", "would lose quorum", "kvctl member safe-to-stop --wait")
	for _, flags := range [][]string{nil, {"--for-good"}} {
		said, code = p.run(t, both, append([]string{"member", "safe-to-stop", m2.Name}, flags...)...)
		require.Equal(t, 1, code, said)
		require.Contains(t, said, m3.Name+" is down")
	}
	said, code = p.run(t, both, "member", "remove", m2.Name)
	require.NotZero(t, code, said)
	require.Contains(t, said, m2.Name+" must not be removed")
	list, code := p.run(t, both, "member", "list")
	require.Zero(t, code, list)
	require.Contains(t, list, " "+m2.Name+",", "what is refused changes nothing")

	// m3 will have to catch up with these writes.
	value := bytes.Repeat([]byte("0123456789abcdef"), 60<<10)
	cli := testcluster.Client(t, p.Cluster, both...)
	for i := range 60 {
		_, err := cli.Put(t.Context(), string(rune('a'+i%26)), string(value))
		require.NoError(t, err)
	}
	waits := make(chan int, 1)
	go func() {
		_, code := p.run(t, both, "member", "safe-to-stop", m2.Name, "--wait", "--wait-timeout=1m")
		waits <- code
	}()
	require.NoError(t, m3.Start())
	require.Eventually(t, func() bool {
		code, _ := page(t, m3, "/readyz")
		return code == http.StatusOK
	}, testcluster.Timeout, 10*time.Millisecond)
	said, code = p.run(t, both, "member", "safe-to-stop", m2.Name)
	require.Zero(t, code, "once %s is ready, the next one may stop: %s", m3.Name, said)
	require.Zero(t, <-waits)
	p.waitHealthy(t)

	require.NoError(t, m2.Kill())
	require.NoError(t, m3.Kill())
	require.Eventually(t, func() bool {
		code, _ := page(t, m1, "/readyz")
		return code == http.StatusServiceUnavailable
	}, testcluster.Timeout, 100*time.Millisecond)
	code, body := page(t, m1, "/livez?verbose")
	require.Equal(t, http.StatusOK, code, "the process is alive, whatever became of the others: %s", body)
	require.Contains(t, body, "[+]serializable_read ok\n")
	said, code = p.run(t, p.Members[:1], "member", "safe-to-stop", m1.Name)
	require.Equal(t, 1, code, "it is answered without a majority: %s", said)
}

// TestForcedMemberRemovalLosesNoData force-removes a stopped member that holds half of some shards'
// replicas. When restarted, the member must hand over its data and exit, and nothing may be lost.
func TestForcedMemberRemovalLosesNoData(t *testing.T) {
	p := start(t, cluster.Options{Members: 3, Args: []string{"--initial-split-keys=c,f,i,l,o,r,u,x"}})
	m3, rest := p.Members[2], p.Members[:2]
	cli := testcluster.Client(t, p.Cluster, rest...)
	for key := 'a'; key <= 'z'; key++ {
		_, err := cli.Put(t.Context(), string(key), "kept")
		require.NoError(t, err)
	}
	p.do(t, "cluster", "settings", "set", "replicas", "2")
	require.Eventually(t, func() bool {
		shards, err := p.Shards(t.Context(), p.kvctl)
		return err == nil && !slices.ContainsFunc(shards, func(s cluster.Shard) bool { return !s.Whole(2) })
	}, testcluster.Timeout, 100*time.Millisecond)
	p.waitHealthy(t)

	require.NoError(t, m3.Kill())
	p.waitForStatus(t, 1, m3.Name+" is down", "do not remove it")
	said, code := p.run(t, rest, "member", "remove", m3.Name)
	require.NotZero(t, code)
	require.Contains(t, said, m3.Name+" must not be removed")
	said, code = p.run(t, rest, "member", "remove", m3.Name, "--force", "--command-timeout=2s")
	require.NotZero(t, code, "shards still need it: %s", said)
	said, code = p.run(t, rest, "member", "list")
	require.Zero(t, code, said)
	require.NotContains(t, said, " "+m3.Name+",")

	require.NoError(t, m3.Start())
	select {
	case <-m3.Process().Exited():
	case <-time.After(testcluster.Timeout):
		t.Fatalf("%s does not leave", m3.Name)
	}
	p.waitForStatus(t, 0, "The cluster is well.", "2 of 2 voting members")
	for key := 'a'; key <= 'z'; key++ {
		got, err := cli.Get(t.Context(), string(key))
		require.NoError(t, err)
		require.Len(t, got.Kvs, 1)
	}
}
