package version

import "fmt"

// Level is the cluster compatibility level. It determines which commands, fields, limits and
// network frames all members understand and may therefore use. The level is stored in the
// replicated state of the placement group and of each shard. It rises automatically and never
// falls.
//
// Code that applies log entries must use the level of the replicated state that it applies them to,
// and never depend on any other property of its build. That level is clusterstate.State.Level in
// the placement group, and shardstate.State.Level in a shard.
//
// Code that proposes or sends something of a level above Oldest must check the level first. Any
// code on a member can use clusterstate.View.Level, and a shard's owner uses shard.Replica.Level.
//
// docs/internals/formats.md explains how to add a level.
type Level uint32

// Check returns an error if a member cannot take part in a cluster at the given level. newest is
// the highest level that the member's build supports. member describes it, such as "this member".
func Check(cluster, newest Level, member string) error {
	switch {
	case newest < cluster:
		return fmt.Errorf("this cluster is at level %d, and the kvd of %s knows levels up to %d: "+
			"upgrade %[2]s to the version of the others", cluster, member, newest)
	case newest < Oldest:
		return fmt.Errorf("a kvd that knows levels up to %d cannot run next to kvd %s, which needs level %d: "+
			"do a rolling upgrade to release %s first, or stop all members and start them with kvd %[2]s (see docs/upgrades.md)",
			newest, Version, Oldest, Predecessor)
	}
	return nil
}

const (
	// Level0 is the initial compatibility level of every cluster.
	Level0 Level = iota
	// Level1 adds the following:
	//   - Compatibility levels themselves.
	//   - The member that proposes a setting validates it.
	//   - A replica stops if it encounters a command or field that it does not know.
	//   - The replica IDs of removed members are not reused.
	//   - A transaction can delete a key that it has put. The deletion then includes the put's data
	//     wherever it is recorded: in write batches, prepared transactions, merge copies and
	//     stores.
	Level1
	// Level2 adds standby clusters. A standby copies the history of a source cluster and keeps the
	// source's revisions. Its leases do not expire while it is a standby.
	Level2
	// Level3 adds the following:
	//   - Replicas keep history below the compaction revision, and the placement group records when
	//     revisions were created.
	//   - Each version of a key records which client wrote it.
	//   - The cluster settings hold the destination of the continuous backup.
	//   - Clients can be rate limited.
	Level3
	// Level4 adds zones for members, and tenants, which are additional clusters that run on the
	// same members.
	Level4
	// Level5 adds the following:
	//   - Bulk deletes.
	//   - The duration of read leases scales with the election timeout.
	//   - Backups have an ID and can include tenants.
	//   - Tenant ports are not reused.
	//   - A cluster started with --force-new-cluster can start with an empty shard.
	Level5
	// Level6 adds parallel commits: a cross-shard transaction commits in one Raft round trip if one
	// member owns all of its shards.
	Level6
	// Level7 adds the following:
	//   - Learners receive shard replicas and tenants before they are promoted.
	//   - Replica copies are compressed, can be resumed and have a rate limit.
	//   - Each cluster and tenant has a random incarnation ID.
	Level7
	// Level8 adds the following:
	//   - The bases of the continuous backup are compressed and stored per shard.
	//   - One member's full disk stops no writes while every shard has a quorum with space.
	//   - A backup can be restored into a running cluster.
	//   - A shard records whether the scheduler split it off.
	//   - The default replica count has its own field.
	//   - A backup's recorded progress never moves back below the history floor.
	Level8
	// Level9 extends parallel commits to shards with different owners, and to bulk deletes. No
	// transaction begins an anchor commit from this level on. A member's requests for revisions may
	// overlap.
	Level9
	// Level10 adds the following:
	//   - A member's removal can be canceled, and a waiting removal survives restarts.
	//   - A cluster that is converted from etcd continues etcd's Raft term.
	//   - A marker file in the data directory keeps etcd from starting there.
	//   - Commit groups pack their list of participants, and imported history is compressed.
	Level10
	// Level11 adds the following:
	//   - A tenant can be marked as open to clients without credentials.
	//   - A restored tenant records how far its revision was raised.
	//   - Members request all sections of each other's reports with one call, Reports.Report.
	//   - Shards record their partners in cross-shard commits, and a merge hands them over.
	//   - The cluster state records the last recovery, and keeps the history before it.
	//   - The cluster state records the last report of a rollback to etcd.
	//   - Votes confirm the sequencer, and a new sequencer waits for no lease of its predecessor.
	//   - A member tells the others if its disk hangs.
	//   - A member forwards keep-alives in batches.
	//   - A migration's fence changes the auth version.
	//   - A standby's members can follow its source themselves, and record its gaps.
	Level11

	// Oldest is the lowest compatibility level at which this build serves. It is the highest level
	// of the Predecessor. See the package comment.
	Oldest = Level10
	// Newest is the highest compatibility level that this build supports.
	Newest = Level11
	// Settled is the highest compatibility level whose definition is final. Clusters rise to it
	// automatically. New features belong to the next level.
	Settled = Level11
)

// Predecessor names the only older release that can run next to this build.
const Predecessor = "b92cf3ee"
