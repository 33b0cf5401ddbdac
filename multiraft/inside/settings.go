package inside

import (
	"math"
	_ "unsafe" // for go:linkname

	_ "github.com/kvd-io/kvd/multiraft/inside/elsewhere/home"
)

// Dragonboat sizes its queues for a few busy groups: each replica takes 1.1 MiB of heap when idle,
// and every applied entry of a quiet group reallocates a buffer of 50 KiB. Its settings can be
// changed only by a file in the working directory, whoever wrote it. Package elsewhere sees to it
// that none is read, and the variables that were initialised from the settings are reached by name.
// One that has not its known default is left alone: the name means something else in another
// version of Dragonboat. TestSoftSettings of package multiraft notices that.

//go:linkname receiveQueueLen github.com/lni/dragonboat/v4.receiveQueueLen
var receiveQueueLen uint64

//go:linkname streamConnections github.com/lni/dragonboat/v4.streamConnections
var streamConnections uint64

//go:linkname incomingProposalsMaxLen github.com/lni/dragonboat/v4.incomingProposalsMaxLen
var incomingProposalsMaxLen uint64

//go:linkname incomingReadIndexMaxLen github.com/lni/dragonboat/v4.incomingReadIndexMaxLen
var incomingReadIndexMaxLen uint64

//go:linkname pendingProposalShards github.com/lni/dragonboat/v4.pendingProposalShards
var pendingProposalShards uint64

//go:linkname entrySliceSize github.com/lni/dragonboat/v4/internal/raft.entrySliceSize
var entrySliceSize uint64

//go:linkname minEntrySliceSize github.com/lni/dragonboat/v4/internal/raft.minEntrySliceSize
var minEntrySliceSize uint64

//go:linkname sendQueueLen github.com/lni/dragonboat/v4/internal/transport.sendQueueLen
var sendQueueLen uint64

//go:linkname maxEntrySize github.com/lni/dragonboat/v4/internal/raft.maxEntrySize
var maxEntrySize uint64

//go:linkname nodeReloadInterval github.com/lni/dragonboat/v4.nodeReloadInterval
var nodeReloadInterval uint64

//go:linkname syncTaskInterval github.com/lni/dragonboat/v4.syncTaskInterval
var syncTaskInterval uint64

// Setting is a variable of Dragonboat.
type Setting struct {
	// Name is what it is called in the file of settings.
	Name              string
	At                *uint64
	Standard, Changed uint64
}

// Settings are all that differ from Dragonboat's defaults.
var Settings = []Setting{
	{"ReceiveQueueLength", &receiveQueueLen, 1024, ShortQueue},
	{"IncomingProposalQueueLength", &incomingProposalsMaxLen, 2048, ShortQueue},
	{"IncomingReadIndexQueueLength", &incomingReadIndexMaxLen, 4096, ShortQueue},
	// All messages for a member go over one connection here: one queue batches them best, and must
	// be longer than one of four.
	{"StreamConnections", &streamConnections, 4, 1},
	{"SendQueueLength", &sendQueueLen, 2048, 8192},
	{"PendingProposalShards", &pendingProposalShards, 16, 2},
	// What one message brings a follower that lags: all groups share a connection, and heartbeats
	// wait behind it.
	{"MaxEntrySize", &maxEntrySize, 64 << 20, 1 << 20},
	// In nanoseconds here. That often each worker looks at all its groups, though everything that
	// there is to do was announced to it: whoever writes meanwhile waits for that.
	{"NodeReloadMillisecond", &nodeReloadInterval, 200_000_000, 10_000_000_000},
	// That often, and at its start, a replica's store is synced by its apply worker, for which all
	// groups of that worker wait. Nothing in Dragonboat depends on it.
	{"SyncTaskInterval", &syncTaskInterval, 180_000, math.MaxUint64},
	// What a group keeps of its log in memory is allocated anew after each applied entry, for this
	// many entries. A shard has few on their way.
	{"InMemEntrySliceSize", &entrySliceSize, 512, 8},
	{"MinEntrySliceFreeSize", &minEntrySliceSize, 96, 2},
}

func init() {
	for _, s := range Settings {
		if *s.At == s.Standard {
			*s.At = s.Changed
		}
	}
}
