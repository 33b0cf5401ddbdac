package inside

import (
	"math"
	_ "unsafe" // for go:linkname

	_ "github.com/kvd-io/kvd/multiraft/inside/elsewhere/home"
)

// This file overrides some of Dragonboat's internal settings. Dragonboat sizes its queues for a few
// busy groups: each idle replica takes 1.1 MiB of heap, and every applied entry of a quiet group
// reallocates a buffer of 50 KiB. The only supported way to change these settings is a file in the
// working directory, which kvd does not control. Package elsewhere prevents Dragonboat from reading
// such a file, and this file sets Dragonboat's variables through go:linkname instead. A variable
// that does not have its expected default is left unchanged, because it may mean something else in
// another version. In package multiraft, TestDragonboatSettingOverridesTakeEffect detects that.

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

// Setting is an internal variable of Dragonboat, with its default value (Standard) and the value
// that kvd gives it (Changed).
type Setting struct {
	// Name is the setting's name in Dragonboat's settings file.
	Name              string
	At                *uint64
	Standard, Changed uint64
}

// Settings lists the variables that kvd changes from Dragonboat's defaults.
var Settings = []Setting{
	{"ReceiveQueueLength", &receiveQueueLen, 1024, ShortQueue},
	{"IncomingProposalQueueLength", &incomingProposalsMaxLen, 2048, ShortQueue},
	{"IncomingReadIndexQueueLength", &incomingReadIndexMaxLen, 4096, ShortQueue},
	// kvd sends all Raft messages for a member over one connection, and a single send queue batches
	// them best. That queue gets the combined capacity of Dragonboat's default four queues.
	{"StreamConnections", &streamConnections, 4, 1},
	{"SendQueueLength", &sendQueueLen, 2048, 8192},
	{"PendingProposalShards", &pendingProposalShards, 16, 2},
	// Limits the size of one append to a lagging follower. All groups share a connection, so a
	// large append delays their heartbeats.
	{"MaxEntrySize", &maxEntrySize, 64 << 20, 1 << 20},
	// The interval at which each Dragonboat worker scans all its groups. The unit is nanoseconds,
	// despite the name. kvd scans less often, because the scan delays writes and the workers are
	// notified of new work anyway.
	{"NodeReloadMillisecond", &nodeReloadInterval, 200_000_000, 10_000_000_000},
	// Dragonboat syncs each state machine when the state machine starts, and then at this interval.
	// The maximum value disables these syncs. kvd disables them because each sync blocks all Raft
	// groups of an apply worker, and nothing in Dragonboat depends on them.
	{"SyncTaskInterval", &syncTaskInterval, 180_000, math.MaxUint64},
	// The capacity of a group's in-memory log. Dragonboat reallocates that log after each applied
	// entry, so a large capacity is costly. A small one is enough, because a shard has few entries
	// in flight.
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
