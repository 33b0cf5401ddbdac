package placement

import (
	"time"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduling"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Deprecated: Use the names on the right.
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

// Deprecated: Use the names on the right.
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

// Deprecated: Use the names on the right.
var (
	ErrBusy      = sequencer.ErrBusy
	ErrClosed    = sequencer.ErrClosed
	ErrNoSetting = clusterstate.ErrNoSetting
)

// Deprecated: Use [clusterstate.BalanceSettings].
func BalanceSettings(c *kvdpb.ClusterSettings) balance.Settings {
	return clusterstate.BalanceSettings(c)
}

// Deprecated: Use [clusterstate.Bootstrap].
func Bootstrap(initialCluster string, token string, splitKeys [][]byte) (*Cluster, error) {
	return clusterstate.Bootstrap(initialCluster, token, splitKeys)
}

// Deprecated: Use [clusterstate.ChangeSetting].
func ChangeSetting(c *kvdpb.ClusterSettings, name string, text string, reset bool) (*kvdpb.ClusterSettings, Setting, error) {
	return clusterstate.ChangeSetting(c, name, text, reset)
}

// Deprecated: Use [clusterstate.CheckSettings].
func CheckSettings(c *kvdpb.ClusterSettings) error { return clusterstate.CheckSettings(c) }

// Deprecated: Use [clusterstate.Corrupt].
func Corrupt(alarms []*kvdpb.Alarm, shard uint64, member uint64) bool {
	return clusterstate.Corrupt(alarms, shard, member)
}

// Deprecated: Use [clusterstate.Doing].
func Doing(m *Map, d *kvdpb.Descriptor) Operation { return clusterstate.Doing(m, d) }

// Deprecated: Use [clusterstate.GiveUps].
func GiveUps(v *View, lost func(member uint64) bool) []*kvdpb.PlacementCommand {
	return clusterstate.GiveUps(v, lost)
}

// Deprecated: Use [clusterstate.NewMap].
func NewMap(version uint64, shards map[uint64]*kvdpb.Descriptor) *Map {
	return clusterstate.NewMap(version, shards)
}

// Deprecated: Use [clusterstate.NewState].
func NewState() *State { return clusterstate.NewState() }

// Deprecated: Use [clusterstate.OwnersFollow].
func OwnersFollow(s *kvdpb.ClusterSettings) bool { return clusterstate.OwnersFollow(s) }

// Deprecated: Use [clusterstate.Pursues].
func Pursues(d *kvdpb.Descriptor, replica uint64, old uint64) bool {
	return clusterstate.Pursues(d, replica, old)
}

// Deprecated: Use [clusterstate.RaisesLevel].
func RaisesLevel(s *kvdpb.ClusterSettings) bool { return clusterstate.RaisesLevel(s) }

// Deprecated: Use [clusterstate.Rebuilds].
func Rebuilds(d *kvdpb.Descriptor, member uint64, old uint64) (replica uint64, going bool) {
	return clusterstate.Rebuilds(d, member, old)
}

// Deprecated: Use [clusterstate.RepairAfter].
func RepairAfter(s *kvdpb.ClusterSettings) time.Duration { return clusterstate.RepairAfter(s) }

// Deprecated: Use [clusterstate.Settings].
func Settings(c *kvdpb.ClusterSettings) []Setting { return clusterstate.Settings(c) }

// Deprecated: Use [clusterstate.SoundMajority].
func SoundMajority(d *kvdpb.Descriptor, replica uint64, sound func(member uint64) bool) bool {
	return clusterstate.SoundMajority(d, replica, sound)
}

// Deprecated: Use [clusterstate.SplitProgress].
func SplitProgress(child *kvdpb.Descriptor) (seeded int, replicas int) {
	return clusterstate.SplitProgress(child)
}

// Deprecated: Use [clusterstate.StateFromProto].
func StateFromProto(p *kvdpb.PlacementState) (*State, error) { return clusterstate.StateFromProto(p) }

// Deprecated: Use [scheduling.Schedule].
func Schedule(v *View, alive func(member uint64) bool, gone func(member uint64) bool) []*kvdpb.PlacementCommand {
	return scheduling.Schedule(v, alive, gone)
}

// Deprecated: Use [sequencer.BootClock].
func BootClock() time.Duration { return sequencer.BootClock() }

// Deprecated: Use [sequencer.NewSequencerCore].
func NewSequencerCore(member uint64, replica uint64, incarnation uint64, host SequencerHost) *SequencerCore {
	return sequencer.NewSequencerCore(member, replica, incarnation, host)
}
