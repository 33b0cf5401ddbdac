package status

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

const (
	// reportTimeout is how soon kvctl status must report a fault or a recovery.
	reportTimeout = time.Minute
	// statusTimeout is the longest that one run of kvctl status may take, even on a busy machine
	// and with any members down.
	statusTimeout = 10 * time.Second
)

// fixture holds a cluster and what kvctl needs to connect to it.
type fixture struct {
	*cluster.Cluster
	kvctl string
	certs *cluster.Certs
}

func start(t *testing.T, o cluster.Options) *fixture {
	return &fixture{testcluster.Start(t, o), testcluster.Kvctl.Path(t), o.ClientTLS}
}

// run runs kvctl against some members, and returns its output and exit code.
func (p *fixture) run(t *testing.T, at []*cluster.Member, args ...string) (printed string, code int) {
	t.Helper()
	return p.runWithin(t, reportTimeout, at, args...)
}

func (p *fixture) runWithin(t *testing.T, timeout time.Duration, at []*cluster.Member, args ...string) (string, int) {
	t.Helper()
	ctx := testcluster.Within(t, timeout)
	flags := []string{"--endpoints=" + strings.Join((&cluster.Cluster{Members: at}).Endpoints(), ",")}
	if p.certs != nil {
		flags = append(flags, "--cacert="+p.certs.CA, "--cert="+p.certs.ClientCert, "--key="+p.certs.ClientKey)
	}
	cmd := exec.CommandContext(ctx, p.kvctl, append(flags, args...)...)
	out, err := cmd.CombinedOutput()
	require.NotNil(t, cmd.ProcessState, "kvctl %v: %v", args, err)
	require.NoError(t, ctx.Err(), "kvctl %v takes too long", args)
	return string(out), cmd.ProcessState.ExitCode()
}

// status runs kvctl status, and returns its output and exit code.
func (p *fixture) status(t *testing.T) (screen string, code int) {
	return p.runWithin(t, statusTimeout, p.Members, "status")
}

// waitForStatus waits until kvctl status exits with the given code and prints all the texts. It
// logs how long that took.
func (p *fixture) waitForStatus(t *testing.T, code int, texts ...string) {
	t.Helper()
	began := time.Now()
	for {
		screen, got := p.status(t)
		missing := slices.DeleteFunc(slices.Clone(texts), func(text string) bool { return strings.Contains(screen, text) })
		if got == code && len(missing) == 0 {
			t.Logf("%5.1f s until the screen said: %s", time.Since(began).Seconds(), texts[0])
			return
		}
		if time.Since(began) > reportTimeout {
			t.Fatalf("exit code %d instead of %d, and no %q on the screen:\n%s", got, code, missing, screen)
		}
	}
}

func (p *fixture) waitHealthy(t *testing.T) {
	t.Helper()
	p.waitForStatus(t, 0, "The cluster is well.")
}

// do runs a kvctl command that must succeed, such as one that the status output recommends.
func (p *fixture) do(t *testing.T, args ...string) {
	t.Helper()
	ctx := testcluster.Context(t)
	_, err := p.Kvctl(ctx, p.kvctl, args...)
	require.NoError(t, err)
}

// id returns a member's ID in hexadecimal, as etcdctl prints it.
func (p *fixture) id(t *testing.T, name string) string {
	cli := testcluster.Client(t, p.Cluster)
	list, err := cli.MemberList(t.Context())
	require.NoError(t, err)
	for _, m := range list.Members {
		if m.Name == name {
			return fmt.Sprintf("%x", m.ID)
		}
	}
	t.Fatalf("there is no member %q", name)
	return ""
}

// TestStatusReportsEachFault injects one fault after another. For each, kvctl status must name the
// fault and the command to run next.
func TestStatusReportsEachFault(t *testing.T) {
	p := start(t, cluster.Options{Members: 5, Args: []string{"--unsafe-no-fsync", "--initial-split-keys=b,c,d,e", "--strict-reconfig-check=false"}})
	testcluster.SetReplicas(t, p.Cluster, 3)
	p.waitHealthy(t)
	// Otherwise the replicas would leave a member that is short of space, and end the fault.
	p.do(t, "cluster", "settings", "set", "balance-replicas", "off")
	restart := func(m *cluster.Member, args ...string) {
		m.SetArgs(args...)
		ctx := testcluster.Context(t)
		require.NoError(t, m.Restart(ctx))
	}
	last := p.Members[4]

	t.Run("AlarmRaised", func(t *testing.T) {
		cli := testcluster.Client(t, p.Cluster)
		_, err := pb.NewMaintenanceClient(cli.ActiveConnection()).Alarm(t.Context(),
			&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE})
		require.NoError(t, err)
		p.waitForStatus(t, 1, "alarm NOSPACE", "kvctl alarm disarm")
		p.do(t, "alarm", "disarm")
		p.waitHealthy(t)
	})
	t.Run("DiskNearlyFull", func(t *testing.T) {
		restart(last, "--disk-reserve-bytes=1152921504606846976")
		p.waitForStatus(t, 1, "the disk of "+last.Name+" is ", "df -h ")
		p.acceptsWrites(t, last)
		restart(last)
		p.waitHealthy(t)
	})
	t.Run("QuotaUsedUp", func(t *testing.T) {
		restart(last, "--quota-backend-bytes=4096")
		ctx := testcluster.Context(t)
		for _, key := range []string{"a", "b", "c", "d", "e"} { // one per shard; puts over the quota may fail
			_, _ = p.Kvctl(ctx, p.kvctl, "put", key, strings.Repeat("x", 8192))
		}
		p.waitForStatus(t, 1, "alarm NOSPACE of "+last.Name+": writes are rejected, because its store exceeds --quota-backend-bytes",
			"raise the quota")
		restart(last)
		p.do(t, "alarm", "disarm")
		p.waitHealthy(t)
	})
	t.Run("MemberAddedAndNeverStarted", func(t *testing.T) {
		p.do(t, "member", "add", "m9", "--peer-urls=http://127.0.0.1:9")
		id := p.id(t, "")
		p.waitForStatus(t, 1, "was added and never started", "kvctl member remove "+id)
		p.do(t, "member", "remove", id)
		p.waitHealthy(t)
	})
	t.Run("MemberFrozen", func(t *testing.T) {
		require.NoError(t, last.Pause())
		p.waitForStatus(t, 1, "! "+last.Name+" is ") // first reported as unresponsive, then as down
		require.NoError(t, last.Resume())
		p.waitHealthy(t)
	})

	shards, err := p.Shards(t.Context(), p.kvctl)
	require.NoError(t, err)
	lost := shards[0].Voters()
	member := func(name string) *cluster.Member {
		return p.Members[slices.IndexFunc(p.Members, func(m *cluster.Member) bool { return m.Name == name })]
	}
	first := p.id(t, lost[0])
	t.Run("MemberKilled", func(t *testing.T) {
		require.NoError(t, member(lost[0]).Kill())
		p.waitForStatus(t, 1, "! "+lost[0]+" is down", "kvctl member remove "+first)
	})
	t.Run("ShardWithoutMajority", func(t *testing.T) {
		require.NoError(t, member(lost[1]).Kill())
		p.waitForStatus(t, 1, "without a majority of running replicas", "kvctl shard list", "3 of 5 voting members")
	})
	t.Run("NoMajority", func(t *testing.T) {
		require.NoError(t, member(lost[2]).Kill())
		p.waitForStatus(t, 1, "quorum is lost: ", "kvctl snapshot save", " none; 2 of 5 voting members")
	})
	t.Run("NobodyAnswers", func(t *testing.T) {
		require.NoError(t, p.KillAll())
		p.waitForStatus(t, 2, "cannot connect to any endpoint")
	})
}

// TestCertificateExpiryIsReported checks that the status and the metrics report a certificate
// before it expires.
func TestCertificateExpiryIsReported(t *testing.T) {
	dir := t.TempDir()
	certs, err := cluster.NewCerts(dir)
	require.NoError(t, err)
	p := start(t, cluster.Options{ClientTLS: certs, Args: []string{"--unsafe-no-fsync"}})
	p.waitHealthy(t)
	cert, key, err := certs.Issue(dir, "short", cluster.Subject{CommonName: "short", NotAfter: time.Now().Add(10 * time.Minute)})
	require.NoError(t, err)
	for from, to := range map[string]string{cert: certs.ServerCert, key: certs.ServerKey} {
		require.NoError(t, os.Rename(from, to))
	}
	p.waitForStatus(t, 1, "(--cert-file) expires in ", "openssl x509 -noout -subject -issuer -enddate -in "+certs.ServerCert)
	families, err := p.Members[0].Metrics(t.Context())
	require.NoError(t, err)
	for _, m := range families["kvd_certificate_days_left"].GetMetric() {
		if m.GetLabel()[0].GetValue() == "cert-file" {
			require.Less(t, m.GetGauge().GetValue(), 1.0)
			require.Positive(t, m.GetGauge().GetValue())
			return
		}
	}
	t.Fatal("no metric tells about --cert-file")
}
