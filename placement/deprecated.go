package placement

import (
	"context"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduling"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Deprecated: Use the aliased names instead.
type (
	Cluster       = clusterstate.Cluster
	Counters      = sequencer.Counters
	Entry         = multiraft.Entry
	Grant         = ownership.Grant
	Map           = clusterstate.Map
	Operation     = clusterstate.Operation
	Record        = clusterstate.Record
	SequencerCore = sequencer.SequencerCore
	SequencerHost = sequencer.SequencerHost
	Setting       = clusterstate.Setting
	State         = clusterstate.State
	Storage       = clusterstate.Storage
	View          = clusterstate.View
)

// Deprecated: Use the aliased names instead.
const (
	Adding       = clusterstate.Adding
	FirstShard   = clusterstate.FirstShard
	FrameKindMax = sequencer.FrameKindMax
	Merging      = clusterstate.Merging
	Moving       = clusterstate.Moving
	Rebuilding   = clusterstate.Rebuilding
	Removing     = clusterstate.Removing
	Splitting    = clusterstate.Splitting
	WindowIdle   = sequencer.WindowIdle
)

// Deprecated: Use the aliased names instead.
var (
	BalanceSettings  = clusterstate.BalanceSettings
	BootClock        = sequencer.BootClock
	Bootstrap        = clusterstate.Bootstrap
	ChangeSetting    = clusterstate.ChangeSetting
	CheckSettings    = clusterstate.CheckSettings
	Corrupt          = clusterstate.Corrupt
	Doing            = clusterstate.Doing
	ErrBusy          = sequencer.ErrBusy
	ErrClosed        = sequencer.ErrClosed
	ErrNoSetting     = clusterstate.ErrNoSetting
	GiveUps          = clusterstate.GiveUps
	NewMap           = clusterstate.NewMap
	NewSequencerCore = sequencer.NewSequencerCore
	NewState         = clusterstate.NewState
	OwnersFollow     = clusterstate.OwnersFollow
	Pursues          = clusterstate.Pursues
	RaisesLevel      = clusterstate.RaisesLevel
	Rebuilds         = clusterstate.Rebuilds
	RepairAfter      = clusterstate.RepairAfter
	Schedule         = scheduling.Schedule
	Settings         = clusterstate.Settings
	SoundMajority    = clusterstate.SoundMajority
	SplitProgress    = clusterstate.SplitProgress
	StateFromProto   = clusterstate.StateFromProto
)

// NewRaft returns a [Raft] for the placement group's replica that runs on host.
//
// Deprecated: Use Bind(host, Shard).
func NewRaft(host *multiraft.Host) Raft { return Bind(host, Shard) }

// UpdateSelf is Publish without a zone.
//
// Deprecated: Use Publish.
func (n *Node) UpdateSelf(ctx context.Context, name string, clientURLs []string) error {
	_, err := n.Publish(ctx, name, clientURLs, "")
	return err
}

// Hold does nothing.
//
// Deprecated: The scheduler itself knows which replicas it has placed for load.
func (n *Node) Hold(balance.Held) {}
