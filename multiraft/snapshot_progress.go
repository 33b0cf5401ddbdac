package multiraft

import (
	"maps"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
)

// forgetTransferAfter is how long a snapshot transfer is remembered after its last chunk.
const forgetTransferAfter = 30 * time.Minute

// snapshotProgress records when each shard's incoming snapshot last advanced. A transfer that keeps
// failing and starting over does not advance until it gets further than its earlier attempts.
type snapshotProgress struct {
	mu        sync.Mutex
	transfers map[uint64]snapshotTransfer
	prunedAt  time.Time
}

type snapshotTransfer struct {
	replica uint64
	// chunks is the largest number of chunks that any attempt has delivered since the last complete
	// transfer.
	chunks             uint64
	advancedAt, seenAt time.Time
}

func (p *snapshotProgress) note(chunk *raftpb.Chunk, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.transfers == nil {
		p.transfers = map[uint64]snapshotTransfer{}
	}
	if now.Sub(p.prunedAt) > forgetTransferAfter {
		maps.DeleteFunc(p.transfers, func(_ uint64, t snapshotTransfer) bool { return now.Sub(t.seenAt) > forgetTransferAfter })
		p.prunedAt = now
	}
	t := p.transfers[chunk.ShardID]
	switch {
	case chunk.IsLastChunk():
		t.chunks, t.advancedAt = 0, now
	case chunk.ReplicaID != t.replica || chunk.ChunkId >= t.chunks:
		t.chunks, t.advancedAt = chunk.ChunkId+1, now
	}
	t.replica, t.seenAt = chunk.ReplicaID, now
	p.transfers[chunk.ShardID] = t
}

func (p *snapshotProgress) advancedAt(shard uint64) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.transfers[shard].advancedAt
}

// SnapshotAdvancedAt returns when a snapshot that this host receives for a shard last made
// progress; the zero time if there has been none recently.
func (h *Host) SnapshotAdvancedAt(shard uint64) time.Time {
	return h.transport.progress.advancedAt(shard)
}
