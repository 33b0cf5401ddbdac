package crossshard

import (
	"bytes"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestBothFormsHoldTheSameParticipants(t *testing.T) {
	all := []Participant{{[]byte("m"), 1, 2}, {[]byte{}, 0, 0}, {bytes.Repeat([]byte("k"), 300), math.MaxUint64, 128}}
	packed, plain := &kvdpb.Prepared{}, &kvdpb.Prepared{Staged: &kvdpb.StagedWrites{}}
	for _, p := range all {
		packed.PackedParticipants = AppendParticipant(packed.PackedParticipants, p)
		plain.Participants = append(plain.Participants, &kvdpb.KeySpan{Start: p.Key, End: []byte(string(p.Key) + "\x00")})
		plain.Staged.Generations, plain.Staged.Epochs = append(plain.Staged.Generations, p.Generation), append(plain.Staged.Epochs, p.Epoch)
	}
	stored := bytes.Clone(packed.PackedParticipants)
	for _, part := range []*kvdpb.Prepared{packed, plain} {
		require.Equal(t, plain.Participants, ParticipantSpans(part))
		require.Equal(t, all, ParticipantsOf(part))
		require.Equal(t, len(all), CountParticipants(part))
		for _, p := range all {
			require.True(t, ContainsParticipant(part, p.Key))
		}
		require.False(t, ContainsParticipant(part, []byte("k")))
	}
	require.Equal(t, stored, packed.PackedParticipants)
}

func TestFormatIsStable(t *testing.T) {
	require.Equal(t, []byte("\x02ab\x03\xac\x02"), AppendParticipant(nil, Participant{[]byte("ab"), 3, 300}))
}

func TestContainsRejectsMalformedLists(t *testing.T) {
	key := []byte("a")
	first, second := AppendParticipant(nil, Participant{key, 1, 1}), AppendParticipant(nil, Participant{bytes.Repeat(key, 200), 300, 300})
	tails := [][]byte{bytes.Repeat([]byte{0xff}, 11), append(bytes.Repeat([]byte{0xff}, 9), 1)}
	for n := 1; n < len(second); n++ {
		tails = append(tails, second[:n])
	}
	for _, tail := range tails {
		require.False(t, ContainsParticipant(&kvdpb.PartStage{PackedParticipants: append(bytes.Clone(first), tail...)}, key), "%x", tail)
	}
	require.False(t, ContainsParticipant(&kvdpb.PartStage{}, nil))
	require.False(t, ContainsParticipant(&kvdpb.PartStage{PackedParticipants: first, Participants: []*kvdpb.KeySpan{{Start: key}}}, key))
}
