package insight

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// awaitEvents runs kvctl events through a member until its output matches all patterns.
func (o *fixture) awaitEvents(t *testing.T, m *cluster.Member, flags string, patterns ...string) (out string) {
	t.Helper()
	testcluster.Eventually(t, func(ctx context.Context) error {
		text, err := m.Kvctl(ctx, o.kvctl, strings.Fields("events --limit=2000 "+flags)...)
		out = string(text)
		for _, pattern := range patterns {
			if err == nil && !regexp.MustCompile(pattern).MatchString(out) {
				err = fmt.Errorf("no event matches %q in:\n%s", pattern, out)
			}
		}
		return err
	})
	return out
}

// awaitSavedEvent waits until a member's own copy of the host cluster's events contains the text.
func awaitSavedEvent(t *testing.T, m *cluster.Member, text string) {
	t.Helper()
	awaitInFiles(t, filepath.Join(m.DataDir, datadir.EventsName), text)
}

// awaitSavedTenantEvent does the same for the events of any tenant.
func awaitSavedTenantEvent(t *testing.T, m *cluster.Member, text string) {
	t.Helper()
	awaitInFiles(t, filepath.Join(m.DataDir, datadir.TenantsName, "*", datadir.EventsName), text)
}

func awaitInFiles(t *testing.T, glob, text string) {
	t.Helper()
	testcluster.Eventually(t, func(context.Context) error {
		files, _ := filepath.Glob(glob)
		for _, file := range files {
			if saved, _ := os.ReadFile(file); strings.Contains(string(saved), text) {
				return nil
			}
		}
		return fmt.Errorf("%s does not contain %q", glob, text)
	})
}

func TestEventsSurviveLostQuorumAndRestart(t *testing.T) {
	o := start(t, cluster.Options{Members: 3})
	self, err := o.cli.Status(testcluster.Context(t), o.Endpoints()[0])
	require.NoError(t, err)
	for _, action := range []pb.AlarmRequest_AlarmAction{pb.AlarmRequest_ACTIVATE, pb.AlarmRequest_DEACTIVATE} {
		_, err := pb.NewMaintenanceClient(o.cli.ActiveConnection()).Alarm(testcluster.Context(t),
			&pb.AlarmRequest{Action: action, MemberID: self.Header.MemberId, Alarm: pb.AlarmType_NOSPACE})
		require.NoError(t, err)
	}
	o.run(t, "shard", "split", "m")
	o.run(t, "shard", "merge", "2", "3")
	o.run(t, "cluster", "settings", "set", "history-seconds", "77")
	history := []string{
		"became the leader", "the alarm NOSPACE of m1 was raised: a client requested it", "the alarm NOSPACE of m1 was cleared",
		`shard 2 was split, and shard 3 begins at "m"`, "shard 3 was merged into shard 2", "history-seconds changed from its default to 77",
	}
	m1, m2, m3 := o.Members[0], o.Members[1], o.Members[2]
	o.awaitEvents(t, m3, "", history...)

	require.NoError(t, m1.Stop(testcluster.Context(t)))
	o.awaitEvents(t, m3, "--warnings", "m1 is unreachable: it was shut down", "problem ! +m1 is down")
	require.NoError(t, m2.Kill())
	history = append(history, "m3 has lost quorum: it has no leader, and cannot reach m1, m2")
	o.awaitEvents(t, m3, "", append(history[1:], "m1 is not included")...)

	require.NoError(t, m3.Stop(testcluster.Context(t)))
	require.NoError(t, o.StartAll(testcluster.Context(t)))
	out := o.awaitEvents(t, m1, "", append(history, "m1 is shutting down", "m1 is reachable again",
		"ended: m1 is down", "(?s)! +all members are down.*ended: all members are down")...)
	require.Equal(t, 1, strings.Count(out, "history-seconds"), "replaying the Raft log must not repeat an event:\n%s", out)
	require.NotContains(t, o.run(t, "events", "--kind=shard,alarm", "--since=1h"), "history-seconds")
	require.Contains(t, o.run(t, "events", "--until=1h"), "no events match")
	require.Contains(t, o.run(t, "events", "--limit=1"), "Older events are not shown")
	require.NotContains(t, o.awaitEvents(t, m1, "--warnings", "m2 is starting .* without a recorded shutdown"), "m1 is starting")
}

func TestMissedEventsSurviveAForcedRecovery(t *testing.T) {
	o := start(t, cluster.Options{Members: 3})
	survivor := o.Members[2]
	o.run(t, "tenant", "create", "team-a")
	o.awaitEvents(t, survivor, "--tenant=team-a", "became the leader")
	require.NoError(t, survivor.Stop(testcluster.Context(t)))
	testcluster.Eventually(t, func(ctx context.Context) error {
		_, err := o.Members[0].Kvctl(ctx, o.kvctl, "--tenant=team-a", "cluster", "settings", "set", "max-changes", "7")
		return err
	})
	require.NoError(t, survivor.Start())
	awaitSavedTenantEvent(t, survivor, "max-changes")
	for _, m := range o.Members {
		require.NoError(t, m.Kill())
	}
	survivor.SetArgs("--force-new-cluster")
	require.NoError(t, survivor.Start())
	o.awaitEvents(t, survivor, "--warnings", "m3 was started with --force-new-cluster")
}

func TestEventsExplainDecisionsAndSeparateTenants(t *testing.T) {
	o := start(t, cluster.Options{Members: 1})
	first := o.Members[0]
	o.run(t, "tenant", "create", "team-a")
	o.run(t, "--tenant=team-a", "shard", "split", "private")
	joined, err := o.Add(first)
	require.NoError(t, err)
	joined.SetArgs("--join=" + first.PeerURL)
	require.NoError(t, joined.Start())
	host := o.awaitEvents(t, first, "", `tenant team-a \(number \d+\) was created`, "m2 was promoted",
		`add a replica of shard 2 on m2.*: the .*`,
		`add tenant team-a to m2 \(.*in [0-9.]+m?s\): the `)
	require.Equal(t, 1, strings.Count(host, "add tenant team-a"), host)
	require.NotContains(t, host, "tenant team-a has a new member", "one operation is one event")
	require.NotContains(t, host, "private")
	require.NotContains(t, host, "the replica of shard 2 on m2 is complete", "one operation is one event")
	require.NotContains(t, o.awaitEvents(t, first, "--tenant=team-a", `begins at "private"`), "was created")

	testcluster.EnableAuth(t, o.cli, "root", testcluster.User{Name: "reader", Password: "reader", Role: "reader"})
	_, err = kvdpb.NewEventAdminClient(o.connectAs(t, "reader").ActiveConnection()).List(testcluster.Context(t), &kvdpb.EventListRequest{})
	require.Equal(t, codes.PermissionDenied, status.Code(err))
	o.awaitEvents(t, first, "--user=root:root", "authentication was enabled")
}

func TestFailedStartDoesNotHideACrash(t *testing.T) {
	o := start(t, cluster.Options{Members: 3})
	m := o.Members[0]
	awaitSavedEvent(t, m, "m1 is ready")
	require.NoError(t, m.Kill())
	taken, err := net.Listen("tcp", strings.TrimPrefix(m.ClientURL, "http://"))
	require.NoError(t, err)
	require.NoError(t, m.Start())
	testcluster.Eventually(t, func(context.Context) error {
		if m.Running() {
			return errors.New("m1 is running without its client port")
		}
		return nil
	})
	require.NoError(t, taken.Close())
	require.NoError(t, m.Start())
	out := o.awaitEvents(t, m, "--warnings", "(?s)without a recorded shutdown.*address already in use")
	require.NotContains(t, out, "all members are down")
	awaitSavedEvent(t, o.Members[1], "without a recorded shutdown")
}

func TestTenantWithoutClientsRecordsItsLostQuorum(t *testing.T) {
	o := start(t, cluster.Options{Members: 3})
	o.run(t, "tenant", "create", "quiet")
	survivor := o.Members[2]
	require.NoError(t, survivor.Restart(testcluster.Context(t)))
	testcluster.Eventually(t, func(ctx context.Context) error {
		_, err := o.Members[0].Kvctl(ctx, o.kvctl, "status")
		return err
	})
	require.NoError(t, errors.Join(o.Members[0].Kill(), o.Members[1].Kill()))
	// Listing the events would make this test a client of the tenant.
	awaitSavedTenantEvent(t, survivor, "m3 has lost quorum")
	require.NoError(t, o.Members[0].Start())
	awaitSavedTenantEvent(t, survivor, "m3 has quorum again")
}

func TestLearnerListsEventsAndGetsThoseItMissed(t *testing.T) {
	o := start(t, cluster.Options{Members: 1})
	first := o.Members[0]
	learner, err := o.Add(first)
	require.NoError(t, err)
	_, err = o.cli.MemberAddAsLearner(testcluster.Context(t), []string{learner.PeerURL})
	require.NoError(t, err)
	require.NoError(t, learner.Start())
	o.awaitEvents(t, learner, "", "was added as a learner", "m2 is ready")

	require.NoError(t, learner.Pause())
	o.awaitEvents(t, first, "", "m2 is unreachable")
	require.NoError(t, learner.Resume())
	awaitSavedEvent(t, learner, "m2 is unreachable")
}

func TestEventsTellAReplacedTenantFromItsSuccessor(t *testing.T) {
	o := start(t, cluster.Options{Members: 1})
	snapshot := filepath.Join(t.TempDir(), "app.db")
	o.run(t, "tenant", "create", "app")
	o.run(t, "tenant", "delete", "app")
	o.run(t, "tenant", "undelete", "app")
	o.run(t, "--tenant=app", "snapshot", "save", snapshot)
	o.run(t, "tenant", "restore", "app", snapshot)
	o.run(t, "tenant", "purge", "app")
	o.awaitEvents(t, o.Members[0], "--kind=tenant", `tenant app \(number 1\) was undeleted`, `tenant app \(number 2\) is being restored`,
		`tenant app \(number 2\) was restored`, `the deleted tenant app \(number 1\) was purged`)
}

func TestMemberWarnsAboutTheDataDirectoryOfAnotherMember(t *testing.T) {
	const warning = "the data directory belongs to another member"
	o := start(t, cluster.Options{Members: 3})
	m2, m3 := o.Members[1], o.Members[2]
	require.NoError(t, m2.Restart(testcluster.Context(t)))
	require.NoError(t, errors.Join(m2.Stop(testcluster.Context(t)), m3.Stop(testcluster.Context(t))))
	require.NotContains(t, m2.Log(), warning)
	m2.DataDir = m3.DataDir
	require.NoError(t, m2.Start())
	require.NoError(t, m2.WaitLog(testcluster.Context(t), warning))
}
