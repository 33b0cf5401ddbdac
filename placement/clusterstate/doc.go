// Package clusterstate is the replicated state of the placement group: members, descriptors of
// shards, the revision window, the compaction revision, users and roles, alarms, settings, and the
// cluster's level. It is pure: no clock, goroutine, disk, network, chance, or order of a map.
//
//   - [State] applies commands. Each is accepted, or rejected with a reason, on all replicas alike.
//   - [View] is the state at one instant, for everybody but the replica that applies. It shares
//     what has not changed with the view before.
//   - [Map] is the range map of a view: which shard holds a key.
//   - [Bootstrap] makes the first command out of etcd's initial-cluster flags.
//   - [Storage] is where records of the state lie.
//
// # Commands
//
// The first five keep the sequencer: each is proposed by the replica that leads the group. For all
// others but one somebody asks the owner (placement.Node.Update), who proposes them in its epoch.
// ForceNewCluster is proposed by nobody: it is written into the log of a member that does not run.
// Every replica applies them by [State.Apply]; the last column names who acts on what they changed.
//
//	command            what it does                            who asks for it       who acts on it
//	-------            ------------                            ---------------       --------------
//	Init               makes members and first shards known    the leading replica   all members
//	Claim              begins an ownership of the group        the leading replica   its owner
//	Serving            lets the owner be the sequencer         the owner             its owner
//	ExtendWindow       moves the end of the revisions that     sequencer             the sequencer
//	                   may be handed out
//	Release            ends the ownership at the exact next    placement.Node        the successor
//	                   revision
//	ForceNewCluster    leaves one member with all shards       server, at its start  that member
//
//	Compact            raises the compaction revision          a client, compactor   owners of shards
//	KeepHistory        raises the floor of history, and        the sequencer's       owners of shards
//	                   notes when a revision was               member, router,
//	                                                           server/past
//	NoteBackup         notes how far the continuous backup is  server/archiver       the sequencer's
//	                   (backup.go)                                                   member
//	ChangeLimit        changes a limit of clients              server/operations     server/limits
//	ChangeTenants      changes records of tenants (tenants.go) server                all members
//	UpdateMember       sets a member's name, client URLs, zone the member            -
//	Auth               changes users and roles                 a client              package auth
//	RaiseAlarm         makes an alarm stand                    server/space,         api, server
//	                                                           server/integrity,
//	                                                           a client
//	ClearAlarm         ends an alarm                           server/space,         api, server
//	                                                           a client
//	Downgrade          notes the version to go back to         a client              api
//	SetClusterSettings replaces the settings                   server/operations     who reads them
//	RaiseLevel         raises the cluster's level              the sequencer's       all members
//	                                                           member
//	Standby            makes and moves a standby (standby.go)  server/standby        the sequencer,
//	                                                                                 package auth
//
//	AddMember          takes a member in                       a client              the sequencer's
//	PromoteMember      makes a voter of a learner              a client              member, which
//	RemoveMember       lets a member depart                    a client              changes the
//	                                                                                 group
//	ForgetMember       ends a departure                        the sequencer's       all members
//	                                                           member
//	SetPeerURLs        replaces where a member is reached      a client, the member  all members
//
//	BeginSplit         reserves a child                        shard/manager         the parent's owner
//	ConfirmSeed        counts a member's seed; with a          shard/manager         all members
//	                   majority the child lives
//	AbortSplit         gives the child up                      shard/manager         its members
//
//	AddReplica         has a replica join                      scheduling,           the shard's owner
//	                                                           server/operations
//	PromoteReplica     notes that it votes                     shard/manager         the shard's owner
//	RemoveReplica      has a replica leave                     scheduling,           the shard's owner
//	                                                           server/operations,
//	                                                           shard/manager
//	DropReplica        notes that it has left its raft group   shard/manager         its member
//	RebuildReplica     has a replica made anew                 server/operations,    the shard's owner
//	                                                           shard/manager
//	PreferOwner        names the member that is to own a       server/operations,    the shard's owner
//	                   shard                                   shard/manager
//
//	BeginMerge         marks two neighbours                    server/operations     owners of both
//	AbortMerge         gives the merge up                      server/operations,    owners of both
//	                                                           shard/manager
//	MergeAborted       notes that nothing is left of it        shard/manager         -
//	MergeSurrendered   notes that there is no way back         shard/manager         the left owner
//	MergeDone          gives the left shard the keys of both   shard/manager         all members
//
// # What it promises
//
//  1. Live descriptors tile the whole key space, without gap or overlap, after every entry.
//  2. The generation of a descriptor rises with every change, and a shard's id is never used again.
//  3. What an entry does depends on the state alone, its level included, and never on a constant
//     that another build may have changed (bounds.go).
//  4. The floor of history never falls, and is at or below the compaction revision (history.go).
//     Replicas keep all from there on; who reads for clients of etcd's API stops at the latter.
//
// # What it must never do
//
// Know who proposes, or when. Change a view that was shown.
package clusterstate
