package peerframe

// The values of a frame's first byte, which is its kind. Each kind exists since compatibility level
// 0, unless its comment names a later level.
const (
	// Frames of the sequencer. Their layouts are in placement/sequencer/frame.go.
	SequencerRequest  = 0x01 // requests new revisions, or the current revision
	SequencerResponse = 0x02 // returns the revisions, or names the member to ask instead
	SequencerLeave    = 0x03 // reports the progress of the sender's shutdown
	SequencerTake     = 0x04 // asks the receiver to lead the placement group

	// Frames with votes, since level 11. Their layouts are in the same file.
	SequencerVoteRequest  = 0x05 // asks for the receiver's term in the placement group
	SequencerVote         = 0x06 // returns that term
	SequencerVotedRequest = 0x07 // a SequencerRequest that is prefixed with the sender's term

	// Frames of the router. Their layouts are in router/link/frame.go.
	RouterRequest           = 0x10 // a client request or a step of a cross-shard transaction
	RouterReply             = 0x11 // carries the response or an error
	RouterCancel            = 0x12 // tells the receiver that the reply is no longer needed
	RouterResolve           = 0x13 // asks for the resolved revisions of shards
	RouterResolveReply      = 0x14 // returns the resolved revisions
	RouterFarewell          = 0x15 // sent at shutdown: unanswered requests were not executed
	RouterRequestWithWriter = 0x16 // a request that also identifies the writing client; since level 3

	// Frames of small calls between members. Their layouts are in
	// multiraft/peer/peercall/endpoint.go.
	CallRequest = 0xf0 // a unary call of a gRPC method
	CallReply   = 0xf1 // carries the response or an error

	// The frame that carries a tenant's traffic. Its layout is in feature/tenant/groups/tunnel.go.
	TunnelEnvelope = 0xf2 // wraps any other frame between two members of a tenant; since level 4
)

// The ranges of frame kinds that are reserved for the sequencer (0 to LastSequencer) and for the
// router (FirstRouter to LastRouter).
const (
	LastSequencer = 0x0f
	FirstRouter   = 0x10
	LastRouter    = 0x1f
)

// Handler is a component that handles frames.
type Handler uint8

const (
	None      Handler = iota // no handler: an empty frame is ignored
	Sequencer                // handled by placement.Node.HandleFrame
	Router                   // handled by router.Router.HandleFrame
	Call                     // handled by peercall.Endpoint.Handle
	Tunnel                   // handled by groups.Tunnels.Receive
)

// HandlerOf returns the component that handles a frame. A frame of an unassigned kind goes to the
// sequencer if the kind is in its range, and otherwise to the router. Both log and drop it.
func HandlerOf(frame []byte) Handler {
	if len(frame) == 0 {
		return None
	}
	switch kind := frame[0]; {
	case kind <= LastSequencer:
		return Sequencer
	case kind == CallRequest, kind == CallReply:
		return Call
	case kind == TunnelEnvelope:
		return Tunnel
	}
	return Router
}
