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
	// tickEvery is the one clock of all seats.
	tickEvery = time.Second
	// startsPerCore bounds the seats that start in their turn, which is mostly waiting for an
	// election and lasts longestTurn at most. opensPerCore bounds those that are being opened
	// because somebody waits for them.
	startsPerCore = 12
	longestTurn   = 10 * time.Second
	opensPerCore  = 2
	// strainedTurns is how many times as long a turn may last while raft is behind: further seats
	// would keep those that have started from catching up.
	strainedTurns = 6
	// stopsAtOnce bounds those that are being stopped, which is mostly waiting.
	stopsAtOnce = 256
	// seedsAtOnce limits the snapshots that are loaded at once. Further restores wait.
	seedsAtOnce = 4
	// headStart is how long seats wait at most for the first cluster to serve.
	headStart = 10 * time.Second
)

// keeper has the seats run that the records put on this host.
type keeper struct {
	cfg *Config
	// runtime is set by Tenants.Register.
	runtime Runtime
	ports   *ports

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	// orderly: seats hand over when ctx ends.
	orderly atomic.Bool

	turns, hurried, stopping, seeding chan struct{}
	// members maps member ids to their *local.
	members sync.Map
	// pending records how long each move and restore has been at its current step.
	pending lasting.Set[pendingStep]
	// domains are those of the other hosts.
	domains domains

	mu struct {
		sync.Mutex
		started bool
		// seats are by their tenants' numbers, those included that are being thrown away.
		seats map[uint32]*local
		// followed are the records that were acted on last, named those of them that serve.
		followed []*kvdpb.Tenant
		named    map[string]*kvdpb.Tenant
	}
}

func newKeeper(cfg *Config) *keeper {
	cores := runtime.GOMAXPROCS(0)
	k := &keeper{
		cfg: cfg, turns: make(chan struct{}, startsPerCore*cores), hurried: make(chan struct{}, opensPerCore*cores),
		stopping: make(chan struct{}, stopsAtOnce), seeding: make(chan struct{}, seedsAtOnce),
	}
	k.ctx, k.cancel = context.WithCancel(context.Background())
	k.mu.seats = map[uint32]*local{}
	return k
}

// dirName is that of a seat's directory. No member id comes twice, whatever was restored.
const dirName = "%d-%016x"

// Stored lists the seats that have a directory below dir, by their tenants' numbers.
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

// DirName is the name of a seat's directory.
func DirName(number uint32, member uint64) string { return fmt.Sprintf(dirName, number, member) }

func (k *keeper) start() error {
	stored, err := Stored(k.cfg.Dir)
	if err != nil {
		return err
	}
	if len(stored) > 0 {
		k.letFirstGoFirst()
	}
	k.mu.Lock()
	v := k.cfg.First.View()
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

// letFirstGoFirst takes all turns until the first cluster serves, whose elections would otherwise
// be a few among thousands. A seat that somebody waits for needs no turn.
func (k *keeper) letFirstGoFirst() {
	for range cap(k.turns) {
		k.turns <- struct{}{}
	}
	k.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(k.ctx, headStart)
		defer cancel()
		for k.cfg.Read(ctx) != nil && ctx.Err() == nil {
			pause.For(ctx, stepAgain)
		}
		for range cap(k.turns) {
			<-k.turns
		}
	})
}

func (k *keeper) run() {
	tick := time.NewTicker(tickEvery)
	defer tick.Stop()
	for {
		changed, ticks := k.cfg.First.Changed(), tick.C
		k.follow(false)
		if len(k.cfg.First.View().Tenants()) == 0 {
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

func (k *keeper) tick() {
	all := k.all()
	for _, l := range all {
		l.tick()
	}
	k.ports.retry()
	k.spreadLeaders(all)
}

// follow acts on the newest records, unless it has, and need not again.
func (k *keeper) follow(again bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	v := k.cfg.First.View()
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

// catchUp acts on all changes of records that were made before the call.
func (k *keeper) catchUp(ctx context.Context) error {
	err := k.cfg.First.Barrier(ctx)
	k.follow(false)
	return err
}

func (k *keeper) addLocked(t *kvdpb.Tenant, member uint64) *local {
	l := newLocal(k, t, member)
	k.mu.seats[t.Number] = l
	k.members.Store(member, l)
	k.tasks.Go(func() {
		if !l.live() {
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

// seat is the one of a tenant that is here; nil if there is none.
func (k *keeper) seat(number uint32) *local {
	k.mu.Lock()
	defer k.mu.Unlock()
	if l := k.mu.seats[number]; l != nil && !l.retired.Load() {
		return l
	}
	return nil
}

// all are the seats that are here, in no order.
func (k *keeper) all() []*local {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(k.mu.seats)), func(l *local) bool { return l.retired.Load() })
}

// named is the tenant that serves under a name; nil if there is none.
func (k *keeper) named(name string) *kvdpb.Tenant {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.named[name]
}

func (k *keeper) missed(member uint64) {
	if l, ok := k.members.Load(member); ok {
		l.(*local).hurry()
	}
}

func (k *keeper) stop(handOver bool) {
	k.mu.Lock()
	if k.ctx.Err() == nil {
		k.orderly.Store(handOver)
		k.cancel()
	}
	k.mu.Unlock()
	k.tasks.Wait()
}
