package sequencer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/peerframe"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Types of the messages (frames) that package placement sends on the request channel between
// members. The type is the first byte of a frame.
const (
	FrameRequest  = peerframe.SequencerRequest
	FrameResponse = peerframe.SequencerResponse
	FrameLeave    = peerframe.SequencerLeave
	FrameTake     = peerframe.SequencerTake

	FrameVoteRequest  = peerframe.SequencerVoteRequest
	FrameVote         = peerframe.SequencerVote
	FrameVotedRequest = peerframe.SequencerVotedRequest
)

// Lane identifies one of a member's two independent message streams to the sequencer. Requests on
// the main lane may assign revisions. Requests on the probe lane assign none, and never wait for a
// sequencer that is not serving yet.
type Lane uint8

const (
	MainLane Lane = iota
	ProbeLane
	lanes
)

// Request is one request message to the sequencer. When a message on [MainLane] is resent, it keeps
// its Number and gets the same response.
type Request struct {
	lane        Lane
	Incarnation uint64
	Number      uint64
	// Count is the total number of revisions that the callers want.
	Count int64
	// auth is the auth version at which the callers that request revisions were authorized, or
	// ownership.AuthExempt if they need no authorization.
	auth uint64
	// Term is the sender's vote, or zero. It is read each time that the message is sent.
	Term uint64
	// follows means that the member still waits for the response to the previous number.
	follows bool
}

// followsLane is the lane byte of a request on [MainLane] that has Request.follows set. It is sent
// from level 9 on.
const followsLane = 0x80

// verdict is the status of a response.
type verdict uint8

const (
	// answered means success. Response.first and Response.stamp are valid.
	answered verdict = iota
	// notServing means that the responding member has claimed the sequencer role, in the epoch
	// stamp.SeqEpoch, but is not serving yet.
	notServing
	// notSequencer means that the responding member is not the sequencer. hint may name the
	// sequencer.
	notSequencer
	// refused means that no revisions were assigned, because the request's auth version is
	// outdated, the cluster is a standby, or a migration has cut over to another cluster. Callers
	// that only requested the current revision can still use Response.first and Response.stamp.
	refused
	verdicts
)

// Response is the sequencer's response to an Request.
type Response struct {
	lane        Lane
	verdict     verdict
	incarnation uint64
	number      uint64
	// first is the first assigned revision. Just before the assignment, the current revision was
	// first - 1.
	first int64
	stamp ownership.Reading
	// hint is the member that the responder believes to be the sequencer in the epoch
	// stamp.SeqEpoch, or zero if unknown.
	hint uint64
}

// LeaveStage is the progress of a member's graceful shutdown.
type LeaveStage uint8

const (
	// Staying means that the member is running normally.
	Staying LeaveStage = iota
	// Stopping means that the member starts no new work.
	Stopping
	// Drained means that the member has no work in flight and has released all of its ownerships.
	Drained
	leaveStages
)

// Leave announces the sender's shutdown stage to the other members.
type Leave struct {
	Stage       LeaveStage
	Incarnation uint64
}

// Take is a message that asks a member to become the leader of the placement group. Epoch is the
// epoch of the sequencer that has given up its role.
type Take struct{ Epoch uint64 }

// Vote is a member's Raft term in the placement group, read for a round of the sequencer with the
// given incarnation. A request for a vote has no term.
type Vote struct{ Incarnation, Round, Term uint64 }

var ErrFrame = errors.New("malformed placement frame")

// maxCount limits how many revisions one message may request, so that no peer can use up the
// revision numbers.
const maxCount = 1 << 24

// AppendRequest encodes a request to the sequencer.
func AppendRequest(b []byte, a *Request) []byte {
	if a.Term != 0 {
		b = binary.AppendUvarint(append(b, FrameVotedRequest), a.Term)
	}
	lane := byte(a.lane)
	if a.follows {
		lane = followsLane
	}
	b = append(b, FrameRequest, lane)
	b = binary.AppendUvarint(b, a.Incarnation)
	b = binary.AppendUvarint(b, a.Number)
	b = binary.AppendUvarint(b, uint64(a.Count))
	return binary.AppendUvarint(b, a.auth)
}

// DecodeRequest decodes a request to the sequencer.
func DecodeRequest(b []byte) (Request, error) {
	r, term := reader{b: b}, uint64(0)
	if len(b) > 0 && b[0] == FrameVotedRequest {
		r.kind(FrameVotedRequest)
		term = r.uvarint()
	}
	r.kind(FrameRequest)
	a := Request{Term: term, lane: Lane(r.byte()), Incarnation: r.uvarint(), Number: r.uvarint()}
	if a.lane == followsLane {
		a.lane, a.follows = MainLane, true
	}
	count := r.uvarint()
	a.auth = r.uvarint()
	if err := r.end(); err != nil {
		return Request{}, err
	}
	if a.lane >= lanes || count > maxCount || (a.lane == ProbeLane && count != 0) {
		return Request{}, fmt.Errorf("%w: lane %d, count %d", ErrFrame, a.lane, count)
	}
	a.Count = int64(count)
	return a, nil
}

// AppendResponse encodes an answer of the sequencer.
func AppendResponse(b []byte, a *Response) []byte {
	b = append(b, FrameResponse, byte(a.lane), byte(a.verdict))
	b = binary.AppendUvarint(b, a.incarnation)
	b = binary.AppendUvarint(b, a.number)
	b = binary.AppendUvarint(b, a.stamp.SeqEpoch)
	switch a.verdict {
	case answered, refused:
		b = binary.AppendUvarint(b, uint64(a.first))
		b = binary.AppendUvarint(b, uint64(a.stamp.Reading))
		b = binary.AppendUvarint(b, a.stamp.MapVersion)
		b = binary.AppendUvarint(b, a.stamp.AuthVersion)
		b = binary.AppendUvarint(b, uint64(a.stamp.CompactRevision))
	case notSequencer:
		b = binary.AppendUvarint(b, a.hint)
	}
	return b
}

// DecodeResponse decodes an answer of the sequencer.
func DecodeResponse(b []byte) (Response, error) {
	r := reader{b: b}
	r.kind(FrameResponse)
	a := Response{lane: Lane(r.byte()), verdict: verdict(r.byte()), incarnation: r.uvarint(), number: r.uvarint()}
	a.stamp.SeqEpoch = r.uvarint()
	switch a.verdict {
	case answered, refused:
		a.first = r.int64()
		a.stamp.Reading = time.Duration(r.int64())
		a.stamp.MapVersion = r.uvarint()
		a.stamp.AuthVersion = r.uvarint()
		a.stamp.CompactRevision = r.int64()
	case notSequencer:
		a.hint = r.uvarint()
	}
	if err := r.end(); err != nil {
		return Response{}, err
	}
	if a.lane >= lanes || a.verdict >= verdicts || ((a.verdict == answered || a.verdict == refused) && a.first <= clusterstate.FirstRevision) {
		return Response{}, fmt.Errorf("%w: lane %d, verdict %d, first revision %d", ErrFrame, a.lane, a.verdict, a.first)
	}
	return a, nil
}

// AppendLeave encodes a shutdown announcement.
func AppendLeave(b []byte, l Leave) []byte {
	b = append(b, FrameLeave, byte(l.Stage))
	return binary.AppendUvarint(b, l.Incarnation)
}

// DecodeLeave decodes a shutdown announcement.
func DecodeLeave(b []byte) (Leave, error) {
	r := reader{b: b}
	r.kind(FrameLeave)
	l := Leave{Stage: LeaveStage(r.byte()), Incarnation: r.uvarint()}
	if err := r.end(); err != nil {
		return Leave{}, err
	}
	if l.Stage >= leaveStages {
		return Leave{}, fmt.Errorf("%w: stage %d", ErrFrame, l.Stage)
	}
	return l, nil
}

// AppendTake encodes a [Take] message, which asks a member to become the leader of the placement
// group.
func AppendTake(b []byte, t Take) []byte { return binary.AppendUvarint(append(b, FrameTake), t.Epoch) }

// DecodeTake decodes a [Take] message, which asks a member to become the leader of the placement
// group.
func DecodeTake(b []byte) (Take, error) {
	r := reader{b: b}
	r.kind(FrameTake)
	t := Take{Epoch: r.uvarint()}
	return t, r.end()
}

// AppendVote encodes a frame of the kind FrameVoteRequest or FrameVote.
func AppendVote(b []byte, kind byte, v Vote) []byte {
	b = binary.AppendUvarint(append(b, kind), v.Incarnation)
	b = binary.AppendUvarint(b, v.Round)
	return binary.AppendUvarint(b, v.Term)
}

// DecodeVote decodes a frame of the kind FrameVoteRequest or FrameVote.
func DecodeVote(b []byte) (Vote, error) {
	r := reader{b: b}
	r.byte()
	v := Vote{Incarnation: r.uvarint(), Round: r.uvarint(), Term: r.uvarint()}
	return v, r.end()
}

// reader parses a frame. After an error it returns zeros, and end reports the error.
type reader struct {
	b   []byte
	bad bool
}

func (r *reader) byte() byte {
	if len(r.b) == 0 {
		r.bad = true
		return 0
	}
	v := r.b[0]
	r.b = r.b[1:]
	return v
}

func (r *reader) kind(want byte) {
	if r.byte() != want {
		r.bad = true
	}
}

func (r *reader) uvarint() uint64 {
	v, n := binary.Uvarint(r.b)
	if n <= 0 {
		r.bad = true
		r.b = nil
		return 0
	}
	r.b = r.b[n:]
	return v
}

func (r *reader) int64() int64 {
	v := r.uvarint()
	if v > 1<<63-1 {
		r.bad = true
		return 0
	}
	return int64(v)
}

func (r *reader) end() error {
	if r.bad || len(r.b) != 0 {
		return ErrFrame
	}
	return nil
}
