package crossshard

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Every part of a commit group lists all participants, so that any shard can recover the group
// without the coordinator or one particular other shard. Every replica decodes that list once and
// stores it twice, but only recovery needs its elements. The list is therefore packed into one byte
// string, which replicas copy without parsing it. That saves about a quarter of the CPU time of
// two-shard transactions with 64 shards and 100 clients. Data from below level 10 has plain lists.
//
// A packed list is a sequence of participants. Each consists of the length of its key, the key, its
// generation and its epoch. The numbers are unsigned varints.
//
// Invariants:
//
//  1. Both forms hold the same participants in the same order, so the protocol does not depend on
//     the form. A message has only one form. Code that reads a list must use these functions.
//  2. An owner logs a packed list only if [ContainsParticipant] has accepted the list. So all
//     replicas can read every stored list to its end.

// Participant is one shard of a commit group.
type Participant struct {
	// Key is the shard's first key.
	Key []byte
	// Generation and Epoch identify the ownership that stages the shard's part.
	Generation, Epoch uint64
}

// PartListMessage is a message that lists participants in either form: a kvdpb.PartStage,
// kvdpb.Prepared or kvdpb.TxnRecord.
type PartListMessage interface {
	GetParticipants() []*kvdpb.KeySpan
	GetPackedParticipants() []byte
}

// AppendParticipant adds a participant to a packed list.
func AppendParticipant(packed []byte, p Participant) []byte {
	packed = append(binary.AppendUvarint(packed, uint64(len(p.Key))), p.Key...)
	return binary.AppendUvarint(binary.AppendUvarint(packed, p.Generation), p.Epoch)
}

// walk calls fn with each participant of a packed list, and reports whether the list is well
// formed. The keys refer to packed.
func walk(packed []byte, fn func(Participant)) bool {
	ok := true
	number := func() uint64 {
		v, n := binary.Uvarint(packed)
		packed, ok = packed[max(n, 0):], ok && n > 0
		return v
	}
	for len(packed) > 0 {
		size := number()
		if size > uint64(len(packed)) {
			return false
		}
		p := Participant{Key: packed[:size:size]}
		packed = packed[size:]
		p.Generation = number()
		p.Epoch = number()
		if !ok {
			return false
		}
		fn(p)
	}
	return true
}

// walkLogged is walk for a list that an owner has accepted.
func walkLogged(packed []byte, fn func(Participant)) {
	ok := walk(packed, fn)
	invariants.Assert(ok, "partlist: a logged list of participants is malformed")
}

// ContainsParticipant reports whether the list of m is well formed, and has a participant with the
// given first key.
func ContainsParticipant(m PartListMessage, key []byte) bool {
	spans := m.GetParticipants()
	if len(spans) > 0 {
		return len(m.GetPackedParticipants()) == 0 &&
			slices.ContainsFunc(spans, func(s *kvdpb.KeySpan) bool { return bytes.Equal(s.GetStart(), key) })
	}
	found := false
	return walk(m.GetPackedParticipants(), func(p Participant) { found = found || bytes.Equal(p.Key, key) }) && found
}

// CountParticipants returns the number of participants of m.
func CountParticipants(m PartListMessage) int {
	n := len(m.GetParticipants())
	walkLogged(m.GetPackedParticipants(), func(Participant) { n++ })
	return n
}

// ParticipantSpans returns one span for each participant of m. The caller must not modify the
// result.
func ParticipantSpans(m PartListMessage) []*kvdpb.KeySpan {
	spans := slices.Clip(m.GetParticipants())
	walkLogged(m.GetPackedParticipants(), func(p Participant) {
		spans = append(spans, &kvdpb.KeySpan{Start: p.Key, End: slices.Concat(p.Key, []byte{0})})
	})
	return spans
}

// ParticipantsOf returns the participants of the commit group that a staged part belongs to.
func ParticipantsOf(part *kvdpb.Prepared) (all []Participant) {
	for i, span := range part.Participants {
		p := Participant{Key: span.GetStart()}
		if s := part.Staged; i < len(s.GetGenerations()) && i < len(s.GetEpochs()) {
			p.Generation, p.Epoch = s.Generations[i], s.Epochs[i]
		}
		all = append(all, p)
	}
	walkLogged(part.PackedParticipants, func(p Participant) { all = append(all, p) })
	return all
}
