package filter

import (
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
)

// filter is one stage through which Raft messages pass. send handles outgoing messages, and receive
// handles incoming messages. Each function is optional.
type filter struct {
	send    func(*Link, Batch) Batch
	receive func(*Chain, Batch) Batch
	// inject is called once per tick, and returns messages for local replicas.
	inject func(*Chain, time.Time) []raftpb.Message
}

// filters lists all message filters, ordered like a protocol stack: Raft is at the top and the
// network at the bottom. Outgoing messages pass through the list from top to bottom, and incoming
// messages from bottom to top. Messages that filters generate are also collected from bottom to
// top, but they go directly to Raft without being filtered.
var filters = [...]filter{
	// holdAcks delays the followers' acknowledgements of an entry until the leader has synced that
	// entry. This is needed because Dragonboat counts the leader toward the quorum even while it is
	// still syncing. This filter must be first in the list, because it later delivers the delayed
	// acknowledgements directly to Raft.
	{receive: (*Chain).holdAcks},

	// speedUpCatchUp adds a synthetic heartbeat response for each acknowledgement from a lagging
	// follower. Dragonboat sends more entries after a heartbeat response, but not after an
	// acknowledgement. This filter is near the top of the list, so that the filters below it never
	// see the synthetic responses.
	{receive: (*Chain).speedUpCatchUp},

	// awaitSync delays appends until the leader has synced its log. Without it, a sole voter could
	// commit an unsynced entry, and lose that entry in a crash after a learner has applied it. A
	// leader could likewise lose the removal of a replica after that replica has applied the
	// removal.
	{send: (*Link).awaitSync},

	// markSleep and trackActivity let a tenant's replicas get fewer Raft ticks while they exchange
	// only heartbeats (package quiesce).
	//
	// Both must come before the filters that drop heartbeats, so that they also see the heartbeats
	// to an unreachable follower. Such heartbeats get no response, so the group does not go to
	// sleep (stop most of its ticks) while a follower is missing.
	{send: (*Link).markSleep, receive: (*Chain).trackActivity},

	// These filters make a leader resend the appends that were lost while the receiving member was
	// disconnected. Without them, the leader might never resend those appends. The filters further
	// down this list see outgoing messages only if the member is connected.
	{send: (*Link).requireConnection, inject: (*Chain).retryLostAppends},

	// Drop duplicate appends, because a leader that probes a follower sends the same large append
	// many times per second.
	{send: (*Link).dropDuplicateAppends},

	// Drop duplicate acknowledgements. A follower acknowledges each entry twice: when it receives
	// the entry, and when the leader announces the commit. Each acknowledgement would wake the
	// leader.
	{send: (*Link).dropDuplicateAcks},

	// Send fewer heartbeats for idle groups, because a thousand idle groups would send ten thousand
	// messages per second. If the sender stalls, the receiver replays heartbeats to make up for the
	// withheld ones.
	{send: (*Link).withholdHeartbeats, receive: (*Chain).recordHeartbeats, inject: (*Chain).replayHeartbeats},

	// limitBacklog discards incoming entries while this member holds too many unapplied entries. A
	// member with a slow disk thus limits its memory use without stopping the leaders' writes.
	{receive: (*Chain).limitBacklog},

	// These filters stop replication to a replica whose disk is full. They are below limitBacklog,
	// so that dropped entries do not count toward the backlog.
	{send: (*Link).stayQuietWhilePaused, receive: (*Chain).dropAppendsWhilePaused},

	// allowFailoverVotes permits an immediate election after the leader's member has failed. Raft
	// would otherwise reject candidates for an election timeout.
	{receive: (*Chain).allowFailoverVotes},

	// preventSelfRemoval keeps a leader from committing its own removal, because it would stop
	// before the other replicas have learned of the commit.
	{receive: (*Chain).preventSelfRemoval},

	// These filters keep two replicas that campaign at the same time from splitting the vote.
	{send: (*Link).recordPreVotes, receive: (*Chain).breakTies},

	// reportTransfers lets the host retry a leadership transfer, because Raft ignores a transfer
	// that arrives while the replica has entries to apply.
	{receive: (*Chain).reportTransfers},

	// reportForgottenEntries intercepts a heartbeat that commits entries that the follower has
	// lost, because Dragonboat would panic on it.
	{receive: (*Chain).reportForgottenEntries},

	// checkSenders drops messages that come from the wrong member, because Dragonboat panics if a
	// replica's messages come from two members. It is listed below all filters that keep state, so
	// that they see only messages from the right member.
	{receive: (*Chain).checkSenders},

	// dropPreVotes drops pre-vote messages if pre-votes are disabled, because Dragonboat would
	// panic on them.
	{receive: (*Chain).dropPreVotes},
}
