// Package shardstate is the replicated state of a shard: its span, owner, compatibility level,
// cross-shard transactions, and any split or merge in progress. It is pure: it uses no clock,
// goroutine, disk, network, randomness or map iteration order.
//
// [State] checks each command and applies it. A rejected command has no effect on any replica, and
// the [Rejection] is returned to the proposer. [View] is the state as of the last commit, for use
// outside the apply goroutine.
//
// # Commands
//
// The raft leader proposes all commands. [State.Check] and [State.Apply] decide them on every
// replica. The last column names the code in package shard that also acts on a command. A batch of
// writes has its own encoding (package command). Every other command is a kvdpb.ShardCommand.
//
//	command        what it does                                proposed by           handled by
//	-------        ------------                                -----------           ----------
//	Init           sets the group's descriptor, once           driver.init           machine.stage
//	Claim          starts an ownership, raises the level       driver.claim          Replica.claimed
//	Serving        allows the owner to serve                   driver.claim,         tenure.serve
//	                                                           driver.waitOut
//	Release        ends the ownership, so that the next owner  Replica.Release       tenure.End
//	               does not have to wait
//	Raise          raises the log's level without a change of  driver.raise          -
//	               owner
//	(batch)        writes effects at their revisions, and      pipeline.send         machine.applyWriteGroup
//	               commits transactions anchored here
//	Transactions   prepares, decides, aborts and forgets       pipeline.launchSteps  machine.applyTransactions
//	               cross-shard transactions
//	Leases         writes and deletes lease records            leaseRecords.Start    machine.stage
//	Compact        allows garbage collection below a revision  Replica.Compact       machine.stage
//	Split          shrinks the shard, freezes the right span   Replica.Split         machine.announce
//	SplitDone      drops the frozen span                       Replica.SplitDone     machine.stage
//
// A merge writes commands to the logs of both shards, in the order that [MergeState] describes. The
// commands of the left shard, which survives, are listed first:
//
//	AbsorbBegin    names the neighbor to copy                  Replica.AbsorbBegin   -
//	AbsorbChunk    adds a chunk to the hidden copy             copier.send           machine.stageChunk
//	Absorb         makes the finished copy part of the shard   pipeline.launchAbsorb machine.stageAbsorb
//	AbsorbDiscard  ends the attempt, drops the copy            Replica.Discard       machine.stageDiscard
//	Freeze         blocks all changes except of ownership      Replica.Freeze        -
//	Surrender      gives up the keys permanently               Replica.Surrender     -
//	Unfreeze       ends the attempt; a new owner serves again  Replica.Unfreeze      tenure.End
//
// # What it must never do
//
// It must never depend on who proposed a command or when. An entry must never have a different
// effect than it has in another build at the same level.
//
// # How the invariants are checked
//
// Package shard asserts after each apply that the state changed only as the rules of ownership and
// merges allow. The simulator checks that all replicas are equal, and tests/upgrade runs different
// builds in one cluster.
package shardstate
