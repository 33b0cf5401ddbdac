// Package clusterstate is the replicated state of the placement group: members, shard descriptors,
// the revision window, the compaction revision, users and roles, alarms, settings, and the cluster
// compatibility level. It is pure: it uses no clock, goroutine, disk, network, randomness or map
// iteration order.
//
//   - [State] applies commands. Each command is accepted, or rejected with a reason, with the same
//     result on every replica.
//   - [View] is the state at one instant, for use outside the apply goroutine. It shares unchanged
//     data with the previous view.
//   - [Map] is the range map of a view. It finds the shard that holds a key.
//   - [Bootstrap] builds the first command from etcd's initial-cluster flags.
//   - [Storage] persists the records of the state.
//
// # Commands
//
// The first five commands maintain the sequencer, and the raft leader proposes them.
// ForceNewCluster is never proposed: older releases wrote it into the log of a stopped member. All
// other commands are requested from the owner (placement.Node.Update), which proposes them in its
// epoch. Every replica applies them with [State.Apply]. The last column names the code that acts on
// the change.
//
//	command            what it does                            requested by          handled by
//	-------            ------------                            ------------          ----------
//	Init               records initial members and shards      the leading replica   all members
//	Claim              starts an ownership of the group        the leading replica   its owner
//	Serving            makes the owner the sequencer           the owner             its owner
//	ExtendWindow       extends the range of revisions that     sequencer             the sequencer
//	                   can be assigned
//	Release            ends the ownership at the exact next    placement.Node        the successor
//	                   revision
//	ForceNewCluster    leaves one member with all shards       older releases        that member
//
//	Compact            raises the compaction revision          a client, compactor   owners of shards
//	KeepHistory        raises the history floor, and           the sequencer's       owners of shards
//	                   records revision timestamps             member, router,
//	                                                           server/past
//	NoteBackup         records continuous backup progress      feature/archive/archiver       the sequencer's
//	                   (backup.go)                                                   member
//	ChangeLimit        changes a client limit                  feature/admin     server
//	ChangeTenants      changes tenant records (tenants.go)     server                all members
//	UpdateMember       sets a member's name, client URLs, zone the member            -
//	Auth               changes users and roles                 a client              package auth
//	RaiseAlarm         activates an alarm                      datadir/space,         api, server
//	                                                           feature/health/integrity,
//	                                                           a client
//	ClearAlarm         clears an alarm                         datadir/space,         api, server
//	                                                           a client
//	Downgrade          records the downgrade target version    a client              api
//	SetClusterSettings replaces the settings                   feature/admin     their readers
//	RaiseLevel         raises the cluster's level              the sequencer's       all members
//	                                                           member
//	Standby            changes standby state (standby.go)      feature/migrate        the sequencer,
//	                                                                                 package auth
//
//	AddMember          adds a member                           a client              the sequencer's
//	PromoteMember      promotes a learner to a voter           a client              member, which
//	RemoveMember       starts removing a member                a client              changes the
//	                                                                                 group
//	CancelRemoval      keeps a member that is being removed    a client              all members
//	AwaitSpace         marks a removal that does not fit       the scheduler         the scheduler
//	FinishPromotion    lists a promoted member as a voter      the sequencer's       api
//	UnlistMember       hides a member that is being removed    member, a client      api
//	ForgetMember       finishes removing a member              the sequencer's       all members
//	                                                           member
//	SetPeerURLs        replaces a member's peer URLs           a client, the member  all members
//
//	BeginSplit         reserves a child                        shard/manager         the parent's owner
//	ConfirmSeed        confirms a member's seed; a             shard/manager         all members
//	                   majority makes the child live
//	AbortSplit         abandons the child                      shard/manager         its members
//	MarkSplit          records who requested a split           feature/admin     the balancer
//
//	AddReplica         starts adding a replica                 scheduling,           the shard's owner
//	                                                           feature/admin
//	PromoteReplica     records that the replica votes          shard/manager         the shard's owner
//	RemoveReplica      starts removing a replica               scheduling,           the shard's owner
//	                                                           feature/admin,
//	                                                           shard/manager
//	DropReplica        records that it left its raft group     shard/manager         its member
//	RebuildReplica     starts rebuilding a replica             feature/admin,    the shard's owner
//	                                                           shard/manager
//	LimitReplicas      keeps the default at three replicas     scheduling            scheduling
//	PreferOwner        sets the preferred owner of a           feature/admin,    the shard's owner
//	                   shard                                   shard/manager
//
//	BeginMerge         marks two neighbors for a merge         feature/admin     owners of both
//	AbortMerge         abandons the merge                      feature/admin,    owners of both
//	                                                           shard/manager
//	MergeAborted       records that the abort is complete      shard/manager         -
//	MergeSurrendered   records the point of no return          shard/manager         the left owner
//	MergeDone          gives the left shard the keys of both   shard/manager         all members
//
// # Guarantees
//
//  1. After every entry, the live descriptors cover the whole key space without gaps or overlaps.
//  2. A descriptor's generation increases with every change, and a shard ID is never reused.
//  3. The effect of an entry depends only on the state, including its level, and never on a
//     constant that another build may have changed (bounds.go).
//  4. The history floor never decreases, and is at or below the compaction revision (history.go).
//     Replicas keep all versions from the floor on. Reads through etcd's API stop at the compaction
//     revision.
//
// # What it must never do
//
// It must never depend on who proposed a command or when, and never modify a published view.
package clusterstate
