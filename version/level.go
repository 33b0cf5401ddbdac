package version

import "fmt"

// Level is what all members of a cluster understand: which commands, fields, bounds and frames may
// be used among them. The replicated state of the placement group holds it, and so does each
// shard's. It rises by itself and never falls.
//
// Code that applies entries decides by the level in the state that it applies to, and by nothing
// else of its build. Code that proposes or sends asks for the level first:
//
//   - in the placement group's state: clusterstate.State.Level; everywhere on a member:
//     placement.View.Level
//   - in a shard's state: shardstate.State.Level; on its owner: shard.Replica.Level
//
// docs/upgrades.md lists what came with each level, and docs/formats.md what to do for a further
// one.
type Level uint32

// Below says to a member what to do if its kvd does not know the level of the cluster.
func Below(cluster, newest Level) string {
	return fmt.Sprintf("this cluster is at level %d, and the kvd of this member knows levels up to %d: "+
		"upgrade this member to the version of the others", cluster, newest)
}

const (
	// Level0 is where every cluster begins.
	Level0 Level = iota
	// Level1: levels themselves; settings are checked by who proposes them; a replica that meets
	// what it does not know stops; replica ids of members that were forgotten are not given again;
	// a transaction can delete a key that it has put, and the deletion then carries the put (in
	// batches, Prepares, merges and stores).
	Level1
	// Level2: a cluster can be a standby, which takes over the history of another one under its own
	// revisions, and holds leases that do not end by themselves meanwhile.
	Level2
	// Level3: replicas keep history below the compaction revision, and the placement group knows
	// when revisions came into being; versions of keys say who wrote them; settings say where the
	// continuous backup goes; clients can be limited.
	Level3
	// Level4: members have a zone; a cluster can have tenants, which are further clusters on its
	// members.
	Level4
	// Level5: bulk deletes; read leases follow the election timeout; backups have an id and can
	// include tenants; tenant ports are not reused; a forced cluster can start with an empty shard.
	Level5
	// Level6: a cross-shard transaction whose shards have one owner commits in one round of Raft.
	Level6

	// Newest is the highest level that this build knows.
	Newest = Level6
	// Settled is the highest level whose meaning no longer changes: clusters rise to it by
	// themselves. What is added after that belongs to the next level.
	Settled = Level6
)
