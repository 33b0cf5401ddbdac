// Package sequencer assigns revisions. It contains the logic of the member that owns the placement
// group, the client that every member uses to reach it, and the frames between the two.
//
// The sequencer picks the next revision from memory. The client batches the requests of a member's
// callers. It has one request for revisions in flight at a time, while requests for the current
// revision may overlap (readings.go). Neither knows about raft: package placement tells the
// sequencer what was applied and proposes the revision windows that it requests. [SequencerCore]
// runs the same logic on a clock that the caller controls.
//
// # Frames
//
// Frames travel on the request channel between members. The first byte of a frame is its type.
//
//	frame         content                               sender                      handler
//	-----         -------                               ------                      -------
//	FrameAsk      requests new revisions, the current   a member's [Client]         [Sequencer]
//	              revision, or a clock reading
//	FrameAnswer   the result, or which member to ask    the queried member          [Client]
//	FrameLeave    a member's shutdown progress, or      a member that starts or     placement.Node
//	              that it is back                       stops, to all others
//	FrameTake     asks the receiver to lead the group   the last sequencer, to its  placement.Node
//	              after a release                       successor
//
// # Guarantees
//
//  1. Each revision is assigned once, in increasing order. A sequencer reports revisions only while
//     its read lease is valid, or if its ownership was confirmed after the request arrived.
//  2. No revision at or above the applied end of the window is assigned.
//  3. A response serves only the callers that were waiting when its request was sent. A request
//     that is sent again gets the same revisions.
//  4. Only a process whose claim has applied, and that has given no clock reading in that epoch,
//     responds with "not yet serving".
//
// # Lock order
//
// The client's lock comes before the sequencer's. Neither is held while sending a frame or
// responding to a caller.
package sequencer
