package simulation

import (
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/traffic"
)

// fault is one way to break a cluster. Every fault stays active until round.heal is called.
type fault struct {
	name string
	// inject applies the fault to the victim. A fault that affects a single link uses the link
	// between victim and peer.
	inject func(r *round, victim, peer *member)
	// leavesServing reports whether member m is unaffected by the fault, and so must keep serving
	// while this is the only active fault. The field is nil if the fault gives no such guarantee.
	leavesServing func(m, victim *member) bool
}

func (f fault) String() string { return f.name }

func allButVictim(m, victim *member) bool { return m != victim }
func everyMember(_, _ *member) bool       { return true }

var cut = whole.Link{Cut: true}

func stalled(kind whole.ConnKind) whole.Link { return whole.Link{Cut: true, Only: kind} }

var faults = []fault{
	{"kill", func(_ *round, m, _ *member) { m.Kill() }, allButVictim},
	{"stop", func(_ *round, m, _ *member) { m.Stop() }, allButVictim},
	{"power-loss", func(_ *round, m, _ *member) { m.PowerOff() }, allButVictim},
	{"dead-machine", func(_ *round, m, _ *member) { m.Die() }, allButVictim},
	{"blackout", func(r *round, victim, _ *member) {
		victim.PowerOff()
		for _, m := range r.others(victim) {
			m.PowerOff()
		}
	}, nil},
	{"pause", func(_ *round, m, _ *member) { m.Pause() }, allButVictim},
	{"suspend", func(_ *round, m, _ *member) { m.Suspend() }, allButVictim},

	{"isolate", func(r *round, m, _ *member) { r.setLinks(m, r.others(m), cut, cut) }, allButVictim},
	// Isolate every member, so that no other leader can be elected and a leader that steps down may
	// later be elected again.
	{"isolate-all", func(r *round, _, _ *member) {
		for _, m := range r.members {
			r.setLinks(m, r.others(m), cut, cut)
		}
	}, nil},
	{"deaf", func(r *round, m, _ *member) { r.setLinks(m, r.others(m), whole.Link{}, cut) }, allButVictim},
	{"mute", func(r *round, m, _ *member) { r.setLinks(m, r.others(m), cut, whole.Link{}) }, allButVictim},
	// Every member must keep serving, because a third member relays traffic around one broken link.
	{"cut-link", func(r *round, m, peer *member) { r.setLinks(m, []*member{peer}, cut, cut) }, everyMember},
	{"cut-one-way", func(r *round, m, peer *member) { r.Network.Set(m.Machine, peer.Machine, cut) }, everyMember},
	// These faults stall only one kind of TCP connection, so that Raft and request forwarding
	// disagree about which members are reachable.
	{"stall-raft", stallRaft, nil},
	{"stall-requests", func(r *round, m, _ *member) { r.setLinks(m, r.others(m), whole.Link{}, stalled(whole.RequestConns)) }, nil},
	// Stall the victim's Raft connections, and reset them only at the other members' ends. The
	// other members then consider the victim dead and elect new leaders immediately, while the
	// victim notices nothing.
	{"half-open", func(r *round, m, peer *member) {
		stallRaft(r, m, peer)
		for _, other := range r.others(m) {
			r.Network.ResetEnds(other.Machine, m.Machine, whole.RaftConns)
		}
	}, nil},
	{"delay", func(r *round, m, _ *member) {
		for _, other := range r.others(m) {
			r.Network.Set(m.Machine, other.Machine, whole.Link{Delay: between(r.rng, 10*time.Millisecond, 2*time.Second)})
		}
	}, nil},
	{"reset", func(r *round, m, _ *member) {
		for _, other := range r.others(m) {
			r.Network.Reset(m.Machine, other.Machine)
		}
	}, nil},
	// New connections fail, between all members or only to and from the victim. The open
	// connections keep working, so every member must keep serving.
	{"no-dials", func(r *round, _, _ *member) { r.breakDials(r.members...) }, everyMember},
	{"no-dials-one", func(r *round, m, _ *member) { r.breakDials(m) }, everyMember},

	{"hung-disk", func(_ *round, m, _ *member) { m.HangDisk() }, allButVictim},
	{"slow-disk", func(r *round, m, _ *member) { m.SyncDelay = between(r.rng, 20*time.Millisecond, time.Second) }, allButVictim},
	// The member keeps running for a while with unsynced writes, which the power loss then
	// discards.
	{"slow-disk-power-loss", func(r *round, m, _ *member) {
		m.SyncDelay = time.Second
		time.Sleep(between(r.rng, time.Millisecond, 200*time.Millisecond))
		m.PowerOff()
	}, allButVictim},
	// Allow the member to exit, which it does when it cannot write its Raft log.
	{"full-disk", func(_ *round, m, _ *member) { m.mayExit = true; m.Disk.Fill(0) }, nil},
	// Leave about as much free space as the disk reserve, so that a copy may not fit.
	{"low-disk", func(r *round, m, _ *member) { m.mayExit = true; m.Disk.Fill(r.rng.Int64N(m.Disk.Capacity() / 20)) }, nil},
	{"slow-cpu", func(r *round, m, _ *member) { m.SlowDown(between(r.rng, 50*time.Microsecond, 2*time.Millisecond)) }, nil},
	{"clock-jump", func(r *round, m, _ *member) {
		m.SetWallClock(pick(r.rng, []time.Duration{-1, 1}) * between(r.rng, time.Second, 24*time.Hour))
	}, everyMember},
}

func stallRaft(r *round, m, _ *member) {
	r.setLinks(m, r.others(m), stalled(whole.RaftConns), stalled(whole.RaftConns))
}

// breakDials makes the new connections between the victims and all other members fail or hang.
func (r *round) breakDials(victims ...*member) {
	broken := whole.Link{Dials: pick(r.rng, []whole.Dials{whole.DialsFail, whole.DialsHang})}
	for _, m := range victims {
		r.setLinks(m, r.others(m), broken, broken)
	}
}

func faultsNamed(names ...string) []fault {
	return slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return !slices.Contains(names, f.name) })
}

func (r *round) others(m *member) []*member {
	return slices.DeleteFunc(slices.Clone(r.members), func(other *member) bool { return other == m })
}

// setLinks sets the outgoing and incoming links between a member and others.
func (r *round) setLinks(m *member, others []*member, out, in whole.Link) {
	for _, other := range others {
		r.Network.Set(m.Machine, other.Machine, out)
		r.Network.Set(other.Machine, m.Machine, in)
	}
}

// heal ends all faults and restarts the members that are down.
func (r *round) heal() {
	r.Note("HEAL")
	for _, m := range r.members {
		r.setLinks(m, r.members, whole.Link{}, whole.Link{})
		if m.WaitsForDisk() && r.rng.IntN(2) == 0 {
			r.Note("%s is reset, so its hung syncs never return", m.Name)
			m.PowerOff()
		}
		m.ReleaseDisk()
		m.SyncDelay = 0
		m.Disk.Unfill()
		m.SlowDown(0)
		m.Resume()
		m.SetWallClock(0)
		m.Start()
	}
}

// role selects a fault's victim by its function in the cluster, such as shard owner or sequencer.
// find returns nil if the member with that function cannot be determined.
type role struct {
	name string
	find func(r *round, coordinator *member) *member
}

var roles = []role{
	{"owner", func(r *round, _ *member) *member { return r.owner(traffic.Key(r.rng.IntN(traffic.Keys))) }},
	{"coordinator", func(_ *round, coordinator *member) *member { return coordinator }},
	{"sequencer", func(r *round, _ *member) *member { return r.sequencer() }},
	{"any", func(r *round, _ *member) *member { return pick(r.rng, r.members) }},
}

// lookupTimeout limits a request that finds a shard's owner or the sequencer, to target it with a
// fault. The timeout is short, so that the new fault is injected while any earlier fault is still
// active.
const lookupTimeout = 50 * time.Millisecond

func (r *round) owner(key string) *member {
	for _, m := range r.gateways() {
		shards, _ := m.shards(lookupTimeout)
		for _, s := range slices.Backward(shards) {
			if string(s.Start) <= key {
				return r.member(s.OwnerMemberName)
			}
		}
	}
	return nil
}

func (r *round) sequencer() *member {
	for _, m := range r.gateways() {
		leads := false
		_ = within(lookupTimeout, func(ctx context.Context) error {
			status, err := m.maintenance().Status(ctx, &pb.StatusRequest{})
			leads = err == nil && status.Leader == status.Header.MemberId
			return err
		})
		if leads {
			return m
		}
	}
	return nil
}

func (m *member) maintenance() pb.MaintenanceClient {
	return pb.NewMaintenanceClient(m.cli.ActiveConnection())
}

// shards lists the shards that hold user keys, in key order.
func (m *member) shards(timeout time.Duration) (shards []*kvdpb.ShardInfo, err error) {
	err = within(timeout, func(ctx context.Context) error {
		list, err := m.admin().List(ctx, &kvdpb.ShardListRequest{})
		shards = slices.DeleteFunc(list.GetShards(), func(s *kvdpb.ShardInfo) bool { return s.StartInternal })
		return err
	})
	return shards, err
}
