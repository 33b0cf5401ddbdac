package manager

import (
	"context"
	"sync"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// splitter splits shards. It proposes a split on the parent's owner (split.go), creates the child's
// initial store on every member (seed.go), and cancels splits that were not logged (cancel.go).
type splitter struct {
	member    uint64
	placement placementView
	replicas  *replicaTable
	runner    *runner
	log       *zap.Logger
	disk      *disk
	engine    *mvcc.Engine
	// room and bind are Config.Room and Config.Bind.
	room func(ctx context.Context, members []uint64) error
	bind func(shard uint64) shard.Raft
	// seeding is a semaphore that limits how many initial stores are created concurrently.
	seeding chan struct{}

	mu struct {
		sync.Mutex
		// splits holds this process's splits that can still be canceled.
		splits map[*split]bool
		shards perShard[splitState]
	}
}

// splitState is what this process has done for the splits that involve one shard.
type splitState struct {
	// proposed is the last split of the shard that this process has started.
	proposed proposal
	// prepared is set once the parent's local store has been flushed for the split that creates
	// this shard.
	prepared bool
}

// proposal identifies a split that this process has begun, by the child's shard ID and the parent's
// ownership epoch.
type proposal struct{ child, epoch uint64 }

func (sp *splitter) state(id uint64) splitState {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	return sp.mu.shards.get(id)
}

func (sp *splitter) setProposed(parent uint64, p proposal) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.mu.shards.at(parent).proposed = p
}

// started records that a shard's local replica is running, and so needs no preparation.
func (sp *splitter) started(id uint64) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.mu.shards.at(id).prepared = false
}

// forget drops the state of shards that no longer exist.
func (sp *splitter) forget(all []*kvdpb.Descriptor) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.mu.shards.prune(all, nil)
}
