package sequencer

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/shard/ownership"
)

var frameSamples = [][]byte{
	AppendRequest(nil, &Request{lane: MainLane, Incarnation: math.MaxUint64, Number: 7, Count: 3}),
	AppendRequest(nil, &Request{lane: ProbeLane, Incarnation: 1, Number: 1}),
	AppendRequest(nil, &Request{lane: MainLane, Incarnation: 1, Number: 7, Count: 3, auth: 12}),
	AppendRequest(nil, &Request{lane: MainLane, Incarnation: 1, Number: 8, Count: 3, follows: true}),
	AppendResponse(nil, &Response{incarnation: 5, number: 9, first: 2}),
	AppendResponse(nil, &Response{verdict: refused, incarnation: 5, number: 9, first: 2, stamp: ownership.Reading{AuthVersion: 9}}),
	AppendResponse(nil, &Response{lane: ProbeLane, verdict: answered, incarnation: 5, number: 9, first: math.MaxInt64,
		stamp: ownership.Reading{SeqEpoch: 3, Reading: time.Hour, MapVersion: 8, AuthVersion: 9, CompactRevision: 10}}),
	AppendResponse(nil, &Response{verdict: notServing, incarnation: 5, number: 9, stamp: ownership.Reading{SeqEpoch: 3}}),
	AppendResponse(nil, &Response{verdict: notSequencer, incarnation: 5, number: 9, stamp: ownership.Reading{SeqEpoch: 3}, hint: 4}),
	AppendLeave(nil, Leave{Stage: Drained, Incarnation: 6}),
	AppendTake(nil, Take{Epoch: 300}),
}

func TestMalformedSequencerFramesAreRejected(t *testing.T) {
	for _, f := range frameSamples {
		require.NoError(t, decodeAny(t, f))
		for i := range f {
			require.ErrorIs(t, decodeAny(t, f[:i]), ErrFrame, "%x cut at %d", f, i)
		}
		require.ErrorIs(t, decodeAny(t, append(f[:len(f):len(f)], 0)), ErrFrame)
	}
	for _, bad := range [][]byte{
		nil, {0x05}, {FrameRequest, byte(lanes), 1, 1, 1}, {FrameRequest, byte(ProbeLane), 1, 1, 1},
		AppendRequest(nil, &Request{Count: maxCount + 1}),
		{FrameResponse, 0, byte(verdicts), 1, 1, 1}, {FrameLeave, byte(leaveStages), 1},
		AppendResponse(nil, &Response{first: 1}), AppendResponse(nil, &Response{first: -1}),
	} {
		require.ErrorIs(t, decodeAny(t, bad), ErrFrame, "%x", bad)
	}
}

// decodeAny decodes a frame of any kind and checks that encoding the result gives the same bytes.
func decodeAny(t *testing.T, f []byte) error {
	if len(f) == 0 {
		return ErrFrame
	}
	var back []byte
	switch f[0] {
	case FrameRequest:
		a, err := DecodeRequest(f)
		if err != nil {
			return err
		}
		back = AppendRequest(nil, &a)
	case FrameResponse:
		a, err := DecodeResponse(f)
		if err != nil {
			return err
		}
		back = AppendResponse(nil, &a)
	case FrameLeave:
		l, err := DecodeLeave(f)
		if err != nil {
			return err
		}
		back = AppendLeave(nil, l)
	case FrameTake:
		k, err := DecodeTake(f)
		if err != nil {
			return err
		}
		back = AppendTake(nil, k)
	default:
		return ErrFrame
	}
	// The input may contain varints that are longer than their canonical encoding.
	require.LessOrEqual(t, len(back), len(f))
	if len(back) == len(f) {
		require.Equal(t, f, back)
	}
	return nil
}

func FuzzFrame(f *testing.F) {
	for _, s := range frameSamples {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, b []byte) { _ = decodeAny(t, b) })
}
