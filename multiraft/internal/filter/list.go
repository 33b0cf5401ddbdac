package filter

import (
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
)

// filter is one entry of the list. Each function is optional.
type filter struct {
	send    func(*Link, Batch) Batch
	receive func(*Chain, Batch) Batch
	// inject is called once per tick, and returns messages for local replicas.
	inject func(*Chain, time.Time) []raftpb.Message
}

// filters is ordered like a protocol stack, from raft at the top to the network at the bottom.
// Outgoing messages pass it downward. Incoming messages pass it upward, and injected messages are
// collected in that order too, but go directly to raft.
var filters = [...]filter{
	// Dragonboat counts a leader toward the quorum of an entry that it is still syncing. This
	// filter is first, because the acknowledgements that it withholds later go directly to raft.
	{receive: (*Chain).holdAcks},

	// Dragonboat does not send a lagging follower more entries when it acknowledges the last ones.
	// The filters below must not take the responses that this filter adds for real ones.
	{receive: (*Chain).speedUpCatchUp},

	// A sole voter commits an entry before it has synced it, and could lose it after a learner has
	// applied it. A leader could likewise forget a removal that the removed replica has applied.
	{send: (*Link).awaitSync},

	// A tenant's replicas get fewer ticks while they exchange only heartbeats (package quiesce).
	// This filter is above those that drop heartbeats, so an unreachable follower prevents sleep.
	{send: (*Link).markSleep, receive: (*Chain).trackActivity},

	// A leader may never resend appends that were lost because the member was not connected. The
	// filters below see only messages for which there is a connection.
	{send: (*Link).requireConnection, inject: (*Chain).retryLostAppends},

	// A leader that probes a follower sends the same large append many times per second.
	{send: (*Link).dropDuplicateAppends},

	// A follower acknowledges each entry twice, and wakes the leader each time.
	{send: (*Link).dropDuplicateAcks},

	// The heartbeats of a thousand idle groups are ten thousand messages per second. The receiver
	// compensates for the withheld heartbeats if the sender stalls.
	{send: (*Link).withholdHeartbeats, receive: (*Chain).recordHeartbeats, inject: (*Chain).replayHeartbeats},

	// A member with a slow disk must limit its memory without stopping the leaders' writes.
	{receive: (*Chain).limitBacklog},

	// Raft rejects candidates for an election timeout, even if the leader's process has exited.
	{receive: (*Chain).allowFailoverVotes},

	// A leader that commits its own removal stops before the others have learned of the commit.
	{receive: (*Chain).preventSelfRemoval},

	// Two replicas that campaign at the same time split the vote.
	{send: (*Link).recordPreVotes, receive: (*Chain).breakTies},

	// Raft ignores a leadership transfer that arrives while the replica has entries to apply.
	{receive: (*Chain).reportTransfers},

	// Dragonboat panics if a heartbeat commits entries that the follower has lost.
	{receive: (*Chain).reportForgottenEntries},

	// Dragonboat panics if a replica's messages come from two members. This filter is below all
	// filters that keep state, so that they see only messages from the right member.
	{receive: (*Chain).checkSenders},

	// Dragonboat panics on a pre-vote message if pre-votes are disabled.
	{receive: (*Chain).dropPreVotes},
}
