package tenant

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// tickInterval is the period of the one timer that all tenant members on this host share.
	tickInterval = time.Second
	// startsPerCore limits how many tenant members start concurrently, per CPU core. A starting
	// member mostly waits for an election, and counts toward the limit for at most
	// startSlotTimeout. A member that a client or a peer is waiting for may skip the queue;
	// opensPerCore limits these additional starts, per CPU core.
	startsPerCore    = 12
	startSlotTimeout = 10 * time.Second
	opensPerCore     = 2
	// overloadFactor slows down the starts of tenant members while Raft is overloaded, so that the
	// members that have already started can catch up. A starting member then counts toward the
	// limit on concurrent starts for up to overloadFactor times startSlotTimeout.
	overloadFactor = 6
	// maxStops limits how many tenant members stop concurrently. It is high because stopping mostly
	// consists of waiting.
	maxStops = 256
	// maxSeeds limits the snapshots that are loaded at once. Further restores wait.
	maxSeeds = 4
	// hostClusterTimeout limits how long tenant members delay their start while they wait for the
	// host cluster to serve.
	hostClusterTimeout = 10 * time.Second
)

// supervisor starts and stops the tenant members (seats) that the tenant records assign to this
// host.
type supervisor struct {
	cfg *Config
	// runtime and ports are set after the supervisor is constructed, because they depend on it.
	// They must be set before the supervisor starts.
	runtime Runtime
	ports   *ports

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	// graceful makes the tenant members hand their work over to other members when ctx ends.
	graceful atomic.Bool
	// started is closed once the host has caught up with the host cluster, and acts on its records.
	started chan struct{}
	runOnce sync.Once

	startSlots, urgentSlots, stopSlots, seedSlots chan struct{}
	// members maps member IDs to *localMember.
	members sync.Map
	// pending records how long each move and restore has been at its current step.
	pending timeutil.DebounceSet[pendingStep]
	// hosts holds the tenant flags of the other hosts.
	hosts hostFlags
	// belowLevel11 is when this host last saw the host cluster below level 11, or nil.
	belowLevel11 atomic.Pointer[time.Time]

	mu struct {
		sync.Mutex
		// tenantMembers holds this host's tenant members by tenant number, including those whose
		// data is being deleted.
		tenantMembers map[uint32]*localMember
		// followed holds the tenant records that the method supervisor.follow processed most
		// recently. named maps the names of the serving tenants to their records.
		followed []*kvdpb.Tenant
		named    map[string]*kvdpb.Tenant
	}
}

func newSupervisor(cfg *Config) *supervisor {
	cores := runtime.GOMAXPROCS(0)
	k := &supervisor{
		cfg: cfg, startSlots: make(chan struct{}, startsPerCore*cores), urgentSlots: make(chan struct{}, opensPerCore*cores),
		stopSlots: make(chan struct{}, maxStops), seedSlots: make(chan struct{}, maxSeeds), started: make(chan struct{}),
	}
	k.ctx, k.cancel = context.WithCancel(context.Background())
	k.mu.tenantMembers = map[uint32]*localMember{}
	return k
}

// dirName is the format of a tenant member's directory name: tenant number and member ID. Member
// IDs are never reused, even by a restore.
const dirName = "%d-%016x"

// Stored returns the IDs of the tenant members that have a directory in dir, by tenant number.
func Stored(dir string) (members map[uint32]uint64, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list the tenant directories: %w", err)
	}
	members = map[uint32]uint64{}
	for _, e := range entries {
		var number uint32
		var member uint64
		if _, err := fmt.Sscanf(e.Name(), dirName, &number, &member); err == nil && number != 0 && DirName(number, member) == e.Name() {
			members[number] = member
		}
	}
	return members, nil
}

// DirName returns the name of a tenant member's directory.
func DirName(number uint32, member uint64) string { return fmt.Sprintf(dirName, number, member) }

func (k *supervisor) start() error {
	stored, err := Stored(k.cfg.Dir)
	if err != nil {
		return err
	}
	if len(stored) > 0 && len(k.all()) == 0 {
		k.yieldToHostCluster()
	}
	k.mu.Lock()
	v := k.cfg.HostCluster.View()
	for number, member := range stored {
		here, _ := clusterstate.TenantMemberOn(v.Tenant(number), k.cfg.Host)
		if here != member && number <= v.LastTenant() && k.mu.tenantMembers[number] == nil {
			k.addLocked(&kvdpb.Tenant{Number: number}, member).retire()
		}
	}
	for number, l := range k.mu.tenantMembers { // those that were opened without quorum
		l.follow(v.Tenant(number))
	}
	close(k.started)
	k.mu.Unlock()
	k.follow(true)
	k.runOnce.Do(func() { k.tasks.Go(k.run) })
	return nil
}

func (k *supervisor) isStarted() bool {
	select {
	case <-k.started:
		return true
	default:
		return false
	}
}

// yieldToHostCluster keeps tenant members from starting until the host cluster serves, so that the
// host cluster's elections do not compete with thousands of tenant elections. It fills the
// semaphore k.startSlots, which limits concurrent starts. A tenant member that a client or peer is
// waiting for can still start.
func (k *supervisor) yieldToHostCluster() {
	for range cap(k.startSlots) {
		k.startSlots <- struct{}{}
	}
	k.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(k.ctx, hostClusterTimeout)
		defer cancel()
		for k.cfg.Read(ctx) != nil && ctx.Err() == nil {
			timeutil.Sleep(ctx, stepRetry)
		}
		for range cap(k.startSlots) {
			<-k.startSlots
		}
	})
}

func (k *supervisor) run() {
	tick := time.NewTicker(tickInterval)
	defer tick.Stop()
	for count := 0; ; {
		changed, ticks := k.cfg.HostCluster.Changed(), tick.C
		k.follow(false)
		if k.cfg.HostCluster.View().Level() < version.Level11 {
			k.belowLevel11.Store(new(time.Now()))
		}
		if len(k.cfg.HostCluster.View().Tenants()) == 0 {
			ticks = nil
		}
		select {
		case <-k.ctx.Done():
			return
		case <-changed:
		case <-ticks:
			k.tick()
			if count%seatsEvery == 0 && k.cfg.HostCluster.SequencerMember() == 0 {
				k.tasks.Go(k.seekSeats)
			}
			count++
		}
	}
}

func (k *supervisor) tick() {
	all := k.all()
	for _, l := range all {
		l.tick()
	}
	k.ports.retry()
	k.spreadLeaders(all)
}

// follow starts and removes this host's tenant members to match the newest tenant records. Unless
// again is set, it does nothing if the records have not changed.
func (k *supervisor) follow(again bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	v := k.cfg.HostCluster.View()
	if !k.isStarted() || k.ctx.Err() != nil || (!again && slices.Equal(v.Tenants(), k.mu.followed)) {
		return
	}
	k.mu.followed, k.mu.named = v.Tenants(), make(map[string]*kvdpb.Tenant, len(v.Tenants()))
	for number, l := range k.mu.tenantMembers {
		l.follow(v.Tenant(number))
	}
	for _, t := range v.Tenants() {
		if t.State == kvdpb.Tenant_SERVING {
			k.mu.named[t.Name] = t
		}
		if member, tenantMember := clusterstate.TenantMemberOn(t, k.cfg.Host); tenantMember != nil && k.mu.tenantMembers[t.Number] == nil {
			k.addLocked(t, member)
		}
	}
	k.ports.follow(v.Tenants())
	k.pending.Observe(time.Now(), pendingSteps(v.Tenants()))
}

// catchUp waits until this host has applied, and acted on, all changes of tenant records that were
// committed before the call.
func (k *supervisor) catchUp(ctx context.Context) error {
	err := k.cfg.HostCluster.Barrier(ctx)
	k.follow(false)
	return err
}

func (k *supervisor) addLocked(t *kvdpb.Tenant, member uint64) *localMember {
	l := newLocalMember(k, t, member)
	k.mu.tenantMembers[t.Number] = l
	k.members.Store(member, l)
	k.tasks.Go(func() {
		if !l.runUntilRetired() {
			return
		}
		k.members.Delete(member)
		k.mu.Lock()
		delete(k.mu.tenantMembers, t.Number)
		k.mu.Unlock()
		k.follow(true) // the tenant may have been given a new member on this host by now
	})
	return l
}

// tenantMember returns this host's member of the given tenant, or nil.
func (k *supervisor) tenantMember(number uint32) *localMember {
	k.mu.Lock()
	defer k.mu.Unlock()
	if l := k.mu.tenantMembers[number]; l != nil && !l.retired.Load() {
		return l
	}
	return nil
}

// all returns this host's tenant members in no particular order.
func (k *supervisor) all() []*localMember {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(k.mu.tenantMembers)), func(l *localMember) bool { return l.retired.Load() })
}

// named returns the serving tenant with the given name, or nil.
func (k *supervisor) named(name string) *kvdpb.Tenant {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.named[name]
}

func (k *supervisor) missed(member uint64) {
	if l, ok := k.members.Load(member); ok {
		l.(*localMember).prioritize()
	}
}

func (k *supervisor) stop(handOver bool) {
	k.mu.Lock()
	if k.ctx.Err() == nil {
		k.graceful.Store(handOver)
		k.cancel()
	}
	k.mu.Unlock()
	k.tasks.Wait()
}

const (
	// maxTransfersPerTick limits the leadership transfers that a host starts in one tick.
	maxTransfersPerTick = 4
	// leadSlack is how many more tenants one host may lead than another host before leaderships are
	// transferred. Only tenants with a member on both hosts count. A host that leads many tenants
	// gets a larger tolerance: a fifth of the number that it leads. The tolerance lets a few
	// leaders stay where an operator has put them.
	leadSlack = 4
)

// spreadLeaders transfers tenant leaderships from this host to hosts that lead few tenants, such as
// a host that has just restarted. This balances the load, because a tenant's leader does most of
// the tenant's work. When it compares two hosts, it counts only the tenants that have a member on
// both, because both hosts know those tenants' leaders.
//
// Nothing is transferred while tenant members are waiting to start, because their leaders are not
// known yet. Nothing is transferred while Raft is overloaded, because each failed transfer pauses
// its tenant.
func (k *supervisor) spreadLeaders(all []*localMember) {
	if len(k.startSlots) == cap(k.startSlots) || k.cfg.Overloaded() {
		return
	}
	var led []*localMember
	surplus := map[uint64]int{}
	for _, l := range all {
		tenantMember := l.serving()
		if tenantMember == nil {
			continue
		}
		t := l.record.Load()
		if leader := tenantMember.Placement().SequencerMember(); leader != l.member {
			surplus[clusterstate.TenantMemberOf(t, leader).GetHost()]--
			continue
		}
		led = append(led, l)
		for member, other := range clusterstate.TenantMembers(t) {
			if member != l.member {
				surplus[other.Host]++
			}
		}
	}
	handed := 0
	for _, l := range led {
		for member, other := range clusterstate.TenantMembers(l.record.Load()) {
			if handed == maxTransfersPerTick {
				return
			}
			if other.State == kvdpb.Seat_SEATED && surplus[other.Host] > max(leadSlack, len(led)/5) && k.cfg.Alive(other.Host) &&
				l.transferLeader(member) {
				surplus[other.Host] -= 2
				handed++
				break
			}
		}
	}
}

// transferLeader transfers the tenant's leadership to member `to` in the background, if that member
// is ready. It returns false if the local tenant member is not serving or already has a background
// task.
func (l *localMember) transferLeader(to uint64) bool {
	return l.background(func(ctx context.Context, tenantMember Member) {
		ctx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel()
		if own := tenantMember.Placement(); !own.Leaves(to) && own.FitToLead(ctx, to) {
			if err := own.MoveSequencer(ctx, to); err != nil {
				l.log().Debug("failed to transfer the leadership of a tenant", zap.Error(err))
			}
		}
	})
}
