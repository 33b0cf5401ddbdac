package multiraft

import (
	"bytes"
	"encoding/binary"

	"github.com/lni/dragonboat/v4/raftpb"
)

const (
	referenceHeader = "kvd-replica-copy-1\n"
	// referenceBytes makes a snapshot with a reference larger than emptySnapshotBytes.
	referenceBytes = len(referenceHeader) + 16
	// stateOffset is where the state machine's bytes begin in a snapshot: after Dragonboat's header
	// and an empty list of sessions.
	stateOffset = 1024 + 16
	// smallSnapshotChunks is the number of chunks in a snapshot of up to 2 MiB: the data, the
	// trailer and an end mark.
	smallSnapshotChunks = 3
)

// reference names a checkpoint: by a random ID on the sender, and by its applied index on the
// receiver.
type reference struct{ id, index uint64 }

func (r reference) encode() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte(referenceHeader), r.id), r.index)
}

// decodeReference reads the reference at the start of b, if there is one.
func decodeReference(b []byte) (_ reference, ok bool) {
	rest, ok := bytes.CutPrefix(b, []byte(referenceHeader))
	if !ok || len(b) < referenceBytes {
		return reference{}, false
	}
	return reference{binary.BigEndian.Uint64(rest), binary.BigEndian.Uint64(rest[8:])}, true
}

func referenceIn(c *raftpb.Chunk) (_ reference, ok bool) {
	if c.ChunkId != 0 || len(c.Data) < stateOffset {
		return reference{}, false
	}
	return decodeReference(c.Data[stateOffset:])
}
