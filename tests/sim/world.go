package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// tick is the step of virtual time. The scheduler runs at most once per tick.
	tick = 500 * time.Millisecond
	// balanceInterval is how often the members report their load, as in package server.
	balanceInterval = 5 * time.Second
	// electionTime is how long a shard has no owner after its owner fails.
	electionTime = time.Second
	// stepTime is the duration of one step of adding or removing a replica, excluding the time to
	// copy data. A step commits an entry in the shard's Raft log, a Raft membership change, and an
	// entry in the placement group's Raft log.
	stepTime = time.Second
	// seedTime is how long a member takes to create the initial data (the seed) of a child shard in
	// a split.
	seedTime = 2 * time.Second
)

// Config describes a simulated cluster and its load.
type Config struct {
	Seed            uint64
	Members, Shards int
	// Zones is the number of zones, to which members are assigned round-robin. 0 means no zones.
	Zones    int
	Settings *kvdpb.ClusterSettings
	// Load returns the load at a given time.
	Load func(at time.Duration) Load
	// Skew is how unevenly the writes and the data are distributed over the key space. 0 means
	// uniform; see newDensity.
	Skew float64
	// Bandwidth limits each member's sending and, separately, its receiving, in bytes per second.
	Bandwidth float64
	// Noise is the relative standard deviation of measured write rates.
	Noise float64
	// WriteCPU is the CPU time of a write on its owner, in seconds.
	WriteCPU float64
	Machines Machines
	// Sample is how often the cluster is measured.
	Sample time.Duration
}

// member is one simulated member. since is the time at which it last started or stopped.
type member struct {
	id    uint64
	up    bool
	since time.Duration
}

// simShard holds the simulated state of a shard, such as its owner, size and write rate, which the
// shard's descriptor does not record.
type simShard struct {
	id    uint64
	low   uint64
	high  uint64
	owner uint64
	// electedAt is the time at which the current election ends, or 0 if none is in progress.
	electedAt time.Duration
	bytes     float64
	writes    float64
	// added, split and handed count the shard's replica additions, splits and ownership transfers.
	added, split, handed int
}

// event is an action that a scenario has scheduled.
type event struct {
	at time.Duration
	do func(*World)
}

// World is a cluster in virtual time.
type World struct {
	cfg   Config
	rng   *rand.Rand
	now   time.Duration
	state *clusterstate.State
	view  *clusterstate.View
	index uint64
	// entries and entryBytes are the number and total size of the placement group's log entries.
	entries    int
	entryBytes int
	// rejected counts the commands that the placement group rejected, by reason.
	rejected map[kvdpb.PlacementResult_Rejection]int

	members   []*member
	shards    []*simShard
	sequencer uint64
	scheduler *scheduler.Scheduler
	changes   []*change
	splits    []*split
	merges    []merge
	electing  []*simShard
	events    []event

	data, heat *density
	load       Load

	// livenessVersion increases whenever a change of membership or liveness affects the scheduler.
	livenessVersion int
	// decided records the input of the scheduler's last call. The scheduler does not run again
	// until that changes, the members report their load, or the time has reached until.
	decided struct {
		livenessVersion int
		index           uint64
		until           time.Duration
	}
	// space, which may be nil, measures the disks. onStep, which may be nil, is called before each
	// of the scheduler's steps.
	space  func(fresh bool) *replication.Space
	onStep func(scheduler.Step)

	counts  Counts
	samples []Sample
	// cpu and disk are the members' utilization, and served is the part of the load they handle.
	cpu, disk []float64
	served    float64
}

// Counts holds the number of operations started during the run.
type Counts struct {
	// Moves counts the replicas that were added to replace a replica on a running member. Repairs
	// counts all other added replicas. Removals counts the removed replicas.
	Moves, Repairs, Removals int
	Splits, Transfers        int
	// Elections counts the elections after an owner failed.
	Elections int
	// Copied is the total size of the copied replicas, in bytes.
	Copied float64
	// LastDecision is the time of the scheduler's or the balancer's most recent decision.
	LastDecision time.Duration
}

// New returns a cluster with equally wide shards whose replicas are spread evenly over the members.
// Each shard starts with its first replica as the owner.
func New(cfg Config) (*World, error) {
	w := &World{cfg: cfg, rng: rand.New(rand.NewPCG(cfg.Seed, 0)), state: clusterstate.NewState(), sequencer: 1,
		scheduler: scheduler.New(), rejected: map[kvdpb.PlacementResult_Rejection]int{}}
	w.data, w.heat = newDensity(w.rng, cfg.Skew), newDensity(w.rng, cfg.Skew)
	in := &kvdpb.PlacementInit{ClusterId: 1}
	for i := range cfg.Members {
		w.addMember()
		in.Members = append(in.Members, memberRecord(uint64(i)+1, cfg.Zones))
	}
	deal := w.dealer()
	for i := range uint64(cfg.Shards) {
		s := &simShard{id: clusterstate.FirstShard + i, low: i * (positions / uint64(cfg.Shards)), high: (i + 1) * (positions / uint64(cfg.Shards))}
		if i+1 == uint64(cfg.Shards) {
			s.high = positions
		}
		d := &kvdpb.Descriptor{Shard: s.id, Start: encodedKey(s.low), End: encodedKey(s.high), Generation: 1}
		for j, m := range deal() {
			d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: m, Replica: uint64(j) + 1})
		}
		d.Initial = d.Replicas
		s.owner = d.Replicas[0].Member
		w.shards = append(w.shards, s)
		in.Shards = append(in.Shards, d)
	}
	for _, cmd := range []*kvdpb.PlacementCommand{
		{Command: &kvdpb.PlacementCommand_Init{Init: in}},
		{Command: &kvdpb.PlacementCommand_Claim{Claim: &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 1}}},
		{Command: &kvdpb.PlacementCommand_Serving{Serving: &kvdpb.PlacementServing{Epoch: 1, WindowEnd: 1 << 40}}},
		{Command: &kvdpb.PlacementCommand_SetClusterSettings{SetClusterSettings: &kvdpb.SetClusterSettings{Settings: cfg.Settings}}},
	} {
		if res := w.apply(cmd); res.Rejection != kvdpb.PlacementResult_NONE {
			return nil, fmt.Errorf("simulated cluster: %v: %s", res.Rejection, res.Reason)
		}
	}
	if cfg.Zones > 0 {
		w.state.Level = version.Level4
	}
	w.entries, w.entryBytes = 0, 0
	w.currentView()
	w.measure()
	w.settleOwners()
	w.counts = Counts{}
	return w, nil
}

func memberRecord(id uint64, zones int) *kvdpb.Member {
	m := &kvdpb.Member{Id: id, Replica: id, Name: fmt.Sprintf("m%d", id), PeerUrls: []string{fmt.Sprintf("http://member-%d:2380", id)}}
	if zones > 0 {
		m.Zone = fmt.Sprint("z", (id-1)%uint64(zones))
	}
	return m
}

func (w *World) addMember() *member {
	m := &member{id: uint64(len(w.members)) + 1, up: true}
	w.members = append(w.members, m)
	w.cpu = append(w.cpu, 0)
	w.livenessVersion++
	return m
}

// dealer returns a function that picks the members for one shard's replicas. It draws from shuffled
// lists of all members, so that the assignment is random but even.
func (w *World) dealer() func() []uint64 {
	var deck []uint64
	replicas := min(3, w.cfg.Members)
	if w.cfg.Settings.Replicas != nil {
		replicas = min(int(*w.cfg.Settings.Replicas), w.cfg.Members)
	}
	return func() []uint64 {
		var hand []uint64
		for len(hand) < replicas {
			i := slices.IndexFunc(deck, func(m uint64) bool { return !slices.Contains(hand, m) })
			if i < 0 {
				fresh := make([]uint64, w.cfg.Members)
				for j, p := range w.rng.Perm(w.cfg.Members) {
					fresh[j] = uint64(p) + 1
				}
				deck = append(deck, fresh...)
				continue
			}
			hand = append(hand, deck[i])
			deck = slices.Delete(deck, i, i+1)
		}
		return hand
	}
}

// apply applies a command to the cluster state, as if the sequencer had proposed it.
func (w *World) apply(cmd *kvdpb.PlacementCommand) *kvdpb.PlacementResult {
	cmd.Epoch = 1
	res := w.state.Apply(cmd)
	w.index++
	w.entries++
	w.entryBytes += proto.Size(cmd)
	if res.Rejection != kvdpb.PlacementResult_NONE {
		w.rejected[res.Rejection]++
	}
	return res
}

// rejection returns the reason for which a command was rejected, or nil.
func rejection(res *kvdpb.PlacementResult) error {
	if res.Rejection == kvdpb.PlacementResult_NONE {
		return nil
	}
	return fmt.Errorf("%v: %s", res.Rejection, res.Reason)
}

// currentView updates and returns the view of the cluster state.
func (w *World) currentView() *clusterstate.View {
	w.view = w.state.View(w.view, w.index)
	return w.view
}

func (w *World) descriptor(s *simShard) *kvdpb.Descriptor { return w.state.Shard(s.id) }

func (w *World) shard(id uint64) *simShard { return w.shards[id-clusterstate.FirstShard] }

// alive reports whether a member is running.
func (w *World) alive(id uint64) bool {
	return id > 0 && id <= uint64(len(w.members)) && w.members[id-1].up
}

// At schedules an action at a virtual time.
func (w *World) At(at time.Duration, do func(*World)) {
	w.events = append(w.events, event{at, do})
	slices.SortStableFunc(w.events, func(a, b event) int { return cmp.Compare(a.at, b.at) })
}

// Run advances the simulation to the given virtual time.
func (w *World) Run(until time.Duration) {
	for w.now < until {
		w.now += tick
		for len(w.events) > 0 && w.events[0].at <= w.now {
			w.events[0].do(w)
			w.events = w.events[1:]
		}
		w.progress()
		w.schedule()
		if w.now%w.cfg.Sample == 0 {
			w.sample()
		}
	}
}

// Kill stops members.
func (w *World) Kill(ids ...uint64) {
	for _, id := range ids {
		w.members[id-1].up, w.members[id-1].since = false, w.now
	}
	w.livenessVersion++
	if !w.alive(w.sequencer) {
		for _, m := range w.members {
			if m.up {
				w.sequencer = m.id
				break
			}
		}
		w.scheduler = scheduler.New() // the new leader knows nothing of the old one's operations
	}
	w.settleOwners()
}

// Restart starts stopped members again.
func (w *World) Restart(ids ...uint64) {
	for _, id := range ids {
		w.members[id-1].up, w.members[id-1].since = true, w.now
	}
	w.livenessVersion++
	w.settleOwners()
}

// Join adds members.
func (w *World) Join(n int) error {
	for range n {
		m := memberRecord(w.addMember().id, w.cfg.Zones)
		for _, cmd := range []*kvdpb.PlacementCommand{
			{Command: &kvdpb.PlacementCommand_AddMember{AddMember: &kvdpb.AddMember{Member: m}}},
			{Command: &kvdpb.PlacementCommand_UpdateMember{UpdateMember: &kvdpb.UpdateMember{Member: m}}},
		} {
			if res := w.apply(cmd); res.Rejection != kvdpb.PlacementResult_NONE {
				return fmt.Errorf("member %d could not join: %s", m.Id, res.Reason)
			}
		}
	}
	return nil
}

// Remove permanently removes members from the cluster, whether or not they are running.
func (w *World) Remove(ids ...uint64) error {
	for _, id := range ids {
		remove := &kvdpb.PlacementCommand_RemoveMember{RemoveMember: &kvdpb.RemoveMember{Id: id}}
		if res := w.apply(&kvdpb.PlacementCommand{Command: remove}); res.Rejection != kvdpb.PlacementResult_NONE {
			return fmt.Errorf("member %d could not be removed: %s", id, res.Reason)
		}
	}
	w.livenessVersion++
	return nil
}
