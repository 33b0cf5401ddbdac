package tenants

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

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/internal/lasting"
)

const (
	// tickInterval is the period of the timer that all seats share.
	tickInterval = time.Second
	// startsPerCore limits the seats that hold a start slot. They mostly wait for an election, for
	// at most startSlotTimeout. opensPerCore limits the additional seats that are being opened
	// because a client or a peer is waiting.
	startsPerCore    = 12
	startSlotTimeout = 10 * time.Second
	opensPerCore     = 2
	// overloadFactor multiplies startSlotTimeout while Raft is overloaded, because further seats
	// would keep those that have started from catching up.
	overloadFactor = 6
	// maxStops limits the seats that stop concurrently, which mostly wait.
	maxStops = 256
	// maxSeeds limits the snapshots that are loaded at once. Further restores wait.
	maxSeeds = 4
	// hostClusterTimeout limits how long the seats wait for the host cluster to serve.
	hostClusterTimeout = 10 * time.Second
)

// supervisor runs the seats that the records assign to this host.
type supervisor struct {
	cfg *Config
	// runtime and ports depend on the supervisor. They are registered before it starts.
	runtime Runtime
	ports   *ports

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	// graceful makes the seats hand over their work when ctx ends.
	graceful atomic.Bool

	startSlots, urgentSlots, stopSlots, seedSlots chan struct{}
	// members maps member IDs to *localSeat.
	members sync.Map
	// pending records how long each move and restore has been at its current step.
	pending lasting.Set[pendingStep]
	// domains holds the tenant domains of the other hosts.
	domains domains

	mu struct {
		sync.Mutex
		started bool
		// seats is keyed by tenant number. It includes the seats whose data is being deleted.
		seats map[uint32]*localSeat
		// followed holds the records that were last acted on. named holds the tenants in service,
		// by name.
		followed []*kvdpb.Tenant
		named    map[string]*kvdpb.Tenant
	}
}

func newSupervisor(cfg *Config) *supervisor {
	cores := runtime.GOMAXPROCS(0)
	k := &supervisor{
		cfg: cfg, startSlots: make(chan struct{}, startsPerCore*cores), urgentSlots: make(chan struct{}, opensPerCore*cores),
		stopSlots: make(chan struct{}, maxStops), seedSlots: make(chan struct{}, maxSeeds),
	}
	k.ctx, k.cancel = context.WithCancel(context.Background())
	k.mu.seats = map[uint32]*localSeat{}
	return k
}

// dirName is the format of a seat's directory name. Member IDs are never reused, even by a restore.
const dirName = "%d-%016x"

// Stored returns the member IDs of the seats that have a directory in dir, by tenant number.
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

// DirName returns the name of a seat's directory.
func DirName(number uint32, member uint64) string { return fmt.Sprintf(dirName, number, member) }

func (k *supervisor) start() error {
	stored, err := Stored(k.cfg.Dir)
	if err != nil {
		return err
	}
	if len(stored) > 0 {
		k.yieldToHostCluster()
	}
	k.mu.Lock()
	v := k.cfg.HostCluster.View()
	for number, member := range stored {
		if here, _ := clusterstate.SeatOn(v.Tenant(number), k.cfg.Host); here != member && number <= v.LastTenant() {
			k.addLocked(&kvdpb.Tenant{Number: number}, member).retire()
		}
	}
	k.mu.started = true
	k.mu.Unlock()
	k.follow(true)
	k.tasks.Go(k.run)
	return nil
}

// yieldToHostCluster holds all start slots until the host cluster serves, so that its elections do
// not compete with thousands of others. An urgent seat needs no start slot.
func (k *supervisor) yieldToHostCluster() {
	for range cap(k.startSlots) {
		k.startSlots <- struct{}{}
	}
	k.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(k.ctx, hostClusterTimeout)
		defer cancel()
		for k.cfg.Read(ctx) != nil && ctx.Err() == nil {
			pause.For(ctx, stepRetry)
		}
		for range cap(k.startSlots) {
			<-k.startSlots
		}
	})
}

func (k *supervisor) run() {
	tick := time.NewTicker(tickInterval)
	defer tick.Stop()
	for {
		changed, ticks := k.cfg.HostCluster.Changed(), tick.C
		k.follow(false)
		if len(k.cfg.HostCluster.View().Tenants()) == 0 {
			ticks = nil
		}
		select {
		case <-k.ctx.Done():
			return
		case <-changed:
		case <-ticks:
			k.tick()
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

// follow starts and retires seats to match the newest records. Unless again is set, it does nothing
// if the records have not changed.
func (k *supervisor) follow(again bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	v := k.cfg.HostCluster.View()
	if !k.mu.started || k.ctx.Err() != nil || (!again && slices.Equal(v.Tenants(), k.mu.followed)) {
		return
	}
	k.mu.followed, k.mu.named = v.Tenants(), make(map[string]*kvdpb.Tenant, len(v.Tenants()))
	for number, l := range k.mu.seats {
		t := v.Tenant(number)
		if member, _ := clusterstate.SeatOn(t, k.cfg.Host); member == l.member {
			l.follow(t)
		} else {
			l.retire()
		}
	}
	for _, t := range v.Tenants() {
		if t.State == kvdpb.Tenant_SERVING {
			k.mu.named[t.Name] = t
		}
		if member, seat := clusterstate.SeatOn(t, k.cfg.Host); seat != nil && k.mu.seats[t.Number] == nil {
			k.addLocked(t, member)
		}
	}
	k.ports.follow(v.Tenants())
	k.pending.Observe(time.Now(), pendingSteps(v.Tenants()))
}

// catchUp acts on all record changes that were committed before the call.
func (k *supervisor) catchUp(ctx context.Context) error {
	err := k.cfg.HostCluster.Barrier(ctx)
	k.follow(false)
	return err
}

func (k *supervisor) addLocked(t *kvdpb.Tenant, member uint64) *localSeat {
	l := newLocalSeat(k, t, member)
	k.mu.seats[t.Number] = l
	k.members.Store(member, l)
	k.tasks.Go(func() {
		if !l.runUntilRetired() {
			return
		}
		k.members.Delete(member)
		k.mu.Lock()
		delete(k.mu.seats, t.Number)
		k.mu.Unlock()
		k.follow(true) // the tenant may have another seat here by now
	})
	return l
}

// seat returns the local seat of a tenant, or nil.
func (k *supervisor) seat(number uint32) *localSeat {
	k.mu.Lock()
	defer k.mu.Unlock()
	if l := k.mu.seats[number]; l != nil && !l.retired.Load() {
		return l
	}
	return nil
}

// all returns the local seats in no particular order.
func (k *supervisor) all() []*localSeat {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(k.mu.seats)), func(l *localSeat) bool { return l.retired.Load() })
}

// named returns the tenant in service with a name, or nil.
func (k *supervisor) named(name string) *kvdpb.Tenant {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.named[name]
}

func (k *supervisor) missed(member uint64) {
	if l, ok := k.members.Load(member); ok {
		l.(*localSeat).prioritize()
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
