// Package sequencer assigns revisions. It contains the logic of the member that owns the placement
// group, the client that every member uses to reach it, and the frames between the two.
//
// The sequencer picks the next revision from memory. The client batches the requests of a member's
// callers. Requests for revisions overlap on long links (overlap.go), and those for the current
// revision on any link (readings.go). Neither knows about raft: package placement tells the
// sequencer what was applied and proposes the revision windows that it requests. [SequencerCore]
// runs the same logic on a clock that the caller controls.
//
// # Frames
//
// Frames travel on the request channel between members. The first byte of a frame is its type.
//
//	frame         content                               sender                      handler
//	-----         -------                               ------                      -------
//	FrameRequest  requests new revisions, the current   a member's [Client]         [Sequencer]
//	              revision, or a clock reading
//	FrameResponse the result, or which member to ask    the queried member          [Client]
//	FrameLeave    a member's shutdown progress, or      a member that starts or     placement.Node
//	              that it is back                       stops, to all others
//	FrameTake     asks the receiver to lead the group   the last sequencer, to its  placement.Node
//	              after a release                       successor
//
// From level 11 on, FrameVotedRequest is a request with its sender's vote. FrameVoteRequest asks a
// voter for its vote, and FrameVote returns the vote to [Votes].
//
// # Guarantees
//
//  1. Each revision is assigned once, in increasing order. A sequencer answers a request only if
//     it is confirmed: no successor had been elected when the request arrived in the cluster.
//  2. No revision at or above the applied end of the window is assigned.
//  3. A response serves only the callers that were waiting when its request was sent. A request
//     that is sent again gets the same revisions.
//  4. Only a process whose claim has applied, and that has given no clock reading in that epoch,
//     responds with "not yet serving".
//
// # Confirmation
//
// A confirmed request may be answered at any later time of the same epoch, because it is concurrent
// with everything that a successor does. No clock is involved. A ReadIndex that begins after the
// request has arrived confirms it. From level 11 on, votes usually replace the ReadIndex:
//
//  1. A vote is a member's Raft term in the placement group, read after the request has arrived. A
//     replica records a term before it sends a Raft vote in that term.
//  2. One ReadIndex gives the sequencer a [Proof]: it owns its epoch, leads in term T, and knows
//     the voters. A successor serves only after it has won an election in a later term.
//  3. If a quorum of those voters, including the sequencer, votes T, that election had not been won
//     when the request arrived. The request is then confirmed.
//  4. The proof is void once the sequencer's term changes or it appends a membership change. It is
//     dropped if a round times out or finds a later term. The next ReadIndex replaces it.
//
// A forwarded request, or a request to the sequencer, carries its sender's vote. With up to three
// voters, that completes the quorum. All other requests share rounds of one small frame to and from
// each voter. The connection's reader responds, without Raft's workers or the disk. The models are
// tests/model/votes.pml and sequencer.pml.
//
// # Overlapping requests
//
// A member with a long round trip to the sequencer has up to eight requests for revisions in
// flight. Its callers still get increasing revisions in the order of their calls, and no revision
// is skipped unless the member or the sequencer fails, or a shard loses its owner:
//
//  1. Messages have consecutive numbers. All but the oldest unanswered one are marked as following
//     their predecessors. The sequencer answers a marked message only after its predecessor: it
//     queues the message if the predecessor is queued, and otherwise ignores it. So one sequencer
//     assigns revisions in the order of the numbers.
//  2. The sequencer saves every response that the member may lack (saved.go). An unmarked message
//     proves that all earlier responses have arrived, and a marked one that all but seven have. A
//     planned handover passes the saved responses on, so both sequencers act as one.
//  3. The client serves callers in the order of the numbers. A retry repeats all unanswered
//     messages. The oldest is unmarked, so a sequencer without saved responses can start there.
//  4. After a crash, the successor may answer a message before the failed sequencer's response to
//     the next message is processed. The client drops that response, because its revisions are
//     smaller, and takes the successor's.
//
// # Lock order
//
// The client's lock comes before the sequencer's. Neither is held while sending a frame or
// responding to a caller.
package sequencer
