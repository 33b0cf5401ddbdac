package admincmd

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestPlanNamesEachLossAndItsRemedy(t *testing.T) {
	key := func(k string) []byte { return keyspace.User([]byte(k)) }
	plan := &kvdpb.RecoveryPlan{
		Lost: []*kvdpb.Member{{Id: 2, Name: "m2"}}, Survivors: []*kvdpb.Member{{Id: 1, Name: "m1"}},
		Clusters: []*kvdpb.RecoveredCluster{{
			StateIntact: true, BackupTarget: "s3://bucket/store", PartialCount: 3, UndoRevision: 7,
			Inexact: "a key was overwritten", Rewind: &kvdpb.Revert{Count: 2, Keys: [][]byte{key("/b")}},
			Partial: []*kvdpb.PartialTransaction{{FirstRevision: 8, LastRevision: 9, Missing: [][]byte{key("/a")}}},
			Ranges: []*kvdpb.RecoveredRange{
				{
					Start: keyspace.Min(), End: key("/app/b"), Outcome: kvdpb.RecoveredRange_STALE, Revision: 7, Source: 1,
					Corrupt: []*kvdpb.CorruptReplica{{Host: 1, Problem: "bad block", Used: true}},
				},
				{Start: key("/app/b"), End: key("/app/x\n"), Outcome: kvdpb.RecoveredRange_EMPTY},
				{Start: key("/app/x\n"), End: keyspace.Max(), UndecidedFrom: 11},
			},
		}, {Tenant: "gone", Removed: true}, {Tenant: "fine", StateIntact: true}},
	}
	req := &kvdpb.RecoverRequest{}
	require.ErrorContains(t, admin.CheckConsent(plan, req, "--partial"), "--allow-empty")
	req.AllowEmpty = true
	require.ErrorContains(t, admin.CheckConsent(plan, req, "--partial"), "--allow-corrupt")
	req.AllowCorrupt = true
	require.ErrorContains(t, admin.CheckConsent(plan, req, "--partial"), "--partial=rewind to return to revision 7")
	req.Partial = kvdpb.PartialChoice_PARTIAL_KEEP
	require.NoError(t, admin.CheckConsent(plan, req, "--partial"))
	text := describePlan(plan)
	for _, want := range []string{
		"m1          may lack writes after revision 7\n",
		`"/app/x\n"  -           no replica left`,
		"(end)       -           intact, but an undecided commit from revision 11",
		"revisions 8 to 9: missing in the range from (start)\n  and 2 more\n",
		"--partial=rewind returns to revision 7",
		"Keys: 2\n  /b\n  and 1 more\n",
		"The replica of the range from (start) on m1 is corrupt, and is the best one left",
		"kvctl undo /app/ --prefix --to TIME --deleted-only --from s3://bucket/store\n",
		"kvctl backup rebuild s3://bucket/store --only gone\n",
		"Tenants that have lost a member, but no data: 1\n",
	} {
		require.Contains(t, text, want)
	}
}

func TestPlanMarksTenantsThatWereDeletedEarlier(t *testing.T) {
	empty := []*kvdpb.RecoveredRange{{Start: keyspace.Min(), End: keyspace.Max(), Outcome: kvdpb.RecoveredRange_EMPTY}}
	text := describePlan(&kvdpb.RecoveryPlan{Clusters: []*kvdpb.RecoveredCluster{
		{StateIntact: true}, {Tenant: "a"}, {Tenant: "a", Deleted: true, Ranges: empty}, {Tenant: "b", Deleted: true, Removed: true},
	}})
	require.Contains(t, text, "Tenant a\n")
	require.Contains(t, text, "Tenant a (deleted earlier)\n")
	require.Contains(t, text, "Tenant b (deleted earlier) has no replica left")
	require.NotContains(t, text, "kvctl", "a command with a deleted tenant's name could change its successor")
}

func TestAbandonedStandbyIsNotReportedAsServing(t *testing.T) {
	plan := &kvdpb.RecoveryPlan{Clusters: []*kvdpb.RecoveredCluster{{AbandonsStandby: true}}}
	require.Contains(t, describePlan(plan), "with a new cluster")
	require.Contains(t, describeResult(plan, textutil.HostCluster), "with a new cluster")
	require.NotContains(t, describeResult(plan, textutil.HostCluster), "serve again")
}
