package scheduling

import (
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Each rule adds its commands to the plan. A rule does nothing if an earlier one has added any,
// because the caller decides again as soon as those are applied.

// Commands returns the commands that the rules have added so far.
func (s *Plan) Commands() []*kvdpb.PlacementCommand { return s.commands }

// Cancel is the rule that cancels the copies that cannot finish.
func (s *Plan) Cancel() { s.cancelStuck() }

// Repair is the rule that gives every shard its replica count on running members.
func (s *Plan) Repair() {
	s.markRemovals()
	if s.limitRise(); len(s.commands) == 0 && s.repairs() {
		s.repair()
	}
}

// Relieve is the rule that moves replicas off the members that are short of space.
func (s *Plan) Relieve() {
	if len(s.commands) == 0 && s.balances() {
		s.relieve()
	}
}

// SpreadZones is the rule that moves apart the replicas of a shard that share a zone.
func (s *Plan) SpreadZones() {
	if len(s.commands) == 0 && !s.repairing && s.zoned && s.repairs() {
		s.moveAll(s.moveAcrossZones, zonesReason)
	}
}

// EvenCounts is the rule that gives the members equal numbers of replicas.
func (s *Plan) EvenCounts() {
	if len(s.commands) == 0 && !s.repairing && !s.sameCounts() && s.balances() {
		s.balanceCounts()
	}
}

const (
	zonesReason   = "several of the shard's replicas share a zone"
	spaceReason   = "the old member is short of disk space"
	learnerReason = "the learner needs it before its promotion"
	countsReason  = "the members have uneven numbers of replicas"
)

func (s *Plan) repairs() bool { return clusterstate.OrDefault(s.view.Settings.Repair, true) }

func (s *Plan) balances() bool { return clusterstate.OrDefault(s.view.Settings.BalanceReplicas, true) }

// idle reports whether no operation holds a shard.
func (s *Plan) idle(d *kvdpb.Descriptor) bool {
	return clusterstate.Doing(s.view.Map, d) == "" && (s.Occupied == nil || !s.Occupied(d.Shard))
}
