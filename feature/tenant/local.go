package tenant

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// retryInterval is the pause before a failed start or deletion is retried.
	retryInterval = 5 * time.Second
	// stepRetry is the first pause between the steps of a membership change.
	stepRetry = 50 * time.Millisecond
)

// localMember manages one tenant member (seat) on this host, whether or not it is running. It
// exists from the time that the tenant's record lists the member until the member's data is
// deleted.
type localMember struct {
	k           *supervisor
	member      uint64
	dir         string
	record      atomic.Pointer[kvdpb.Tenant]
	clientConns clientConns
	// newer is the record with the tenant members that other hosts have reported, or nil.
	newer atomic.Pointer[kvdpb.Tenant]
	// unjoined is the tenant member from when it is opened until it has caught up.
	unjoined atomic.Pointer[run]

	// ctx ends when the host stops, or when the tenant's record no longer lists this member. In the
	// second case, retired is set.
	ctx     context.Context
	cancel  context.CancelFunc
	retired atomic.Bool
	// restoring is set while a snapshot is being received or loaded for this tenant member.
	restoring atomic.Bool
	upload    upload
	// recordChanged is signaled when the tenant's record changes. urgent is signaled when a client
	// or a peer is waiting for this tenant member to start.
	recordChanged, urgent chan struct{}
	// writing is held while a snapshot is restored into the directory, or the directory is deleted.
	writing *semaphore.Weighted
	// working is held by the background task that is using this tenant member. Only one such task
	// runs at a time.
	working *semaphore.Weighted

	mu struct {
		sync.Mutex
		// The field run is nil unless the tenant member is serving. failure is the reason why the
		// member is not serving. Both are nil while the member is starting.
		run     *run
		failure error
		// changed is closed and replaced when run or failure changes.
		changed chan struct{}
	}
}

// run is an open tenant member, with a context that is canceled when that member stops.
type run struct {
	Member
	ctx    context.Context
	opened time.Time
}

func newLocalMember(k *supervisor, t *kvdpb.Tenant, member uint64) *localMember {
	l := &localMember{
		k: k, member: member, dir: filepath.Join(k.cfg.Dir, DirName(t.Number, member)), recordChanged: make(chan struct{}, 1),
		urgent: make(chan struct{}, 1),
	}
	l.writing, l.working = semaphore.NewWeighted(1), semaphore.NewWeighted(1)
	l.ctx, l.cancel = context.WithCancel(k.ctx)
	l.record.Store(t)
	l.clientConns.admitUnder(t.DoorVersion)
	l.mu.changed = make(chan struct{})
	return l
}

func (l *localMember) log() *zap.Logger {
	t := l.record.Load()
	return l.k.cfg.Logger.With(zap.String("tenant", t.Name), zap.Uint32("number", t.Number))
}

func (l *localMember) prioritize() { syncutil.Wake(l.urgent) }

// follow stores the tenant's newest record. If the access settings (name, state, port or CA) have
// changed, it closes the client connections. If t no longer lists this member, it retires the
// member. The supervisor calls it with its lock held.
func (l *localMember) follow(t *kvdpb.Tenant) {
	if member, _ := clusterstate.TenantMemberOn(t, l.k.cfg.Host); member != l.member {
		l.retire()
	} else if l.record.Swap(t) != t {
		l.clientConns.admitUnder(t.DoorVersion)
		syncutil.Wake(l.recordChanged)
	}
}

func (l *localMember) retire() {
	l.retired.Store(true)
	l.cancel()
}

// state returns the running tenant member or the reason why it is not running, and a channel that
// is closed when either changes.
func (l *localMember) state() (r *run, changed <-chan struct{}, failure error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.run, l.mu.changed, l.mu.failure
}

// serving returns the running tenant member, or nil if it is not serving.
func (l *localMember) serving() *run {
	r, _, _ := l.state()
	return r
}

// takingClients is like serving, but also returns nil while the member is joining or leaving.
func (l *localMember) takingClients() *run {
	r := l.serving()
	if r == nil || r.Placement().View().Member(l.member) == nil || r.Placement().Learner() {
		return nil
	}
	return r
}

func (l *localMember) set(r *run, failure error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.run, l.mu.failure = r, failure
	close(l.mu.changed)
	l.mu.changed = make(chan struct{})
}

// runUntilRetired runs the tenant member, and restarts it after failures, until the host stops or
// the tenant's record no longer lists the member. In the second case, it deletes the member's data
// and returns true.
func (l *localMember) runUntilRetired() (gone bool) {
	defer l.discardOnceRetired()()
	for l.awaitRecord() {
		err := l.runOnce()
		if l.ctx.Err() != nil {
			break
		}
		_, permanent := errors.AsType[PermanentError](err)
		if permanent && clusterstate.TenantMemberOf(l.record.Load(), l.member).State == kvdpb.Seat_LEAVING {
			break // the member was being removed anyway
		}
		l.set(nil, err)
		if permanent {
			l.requestReplacement(err)
			break
		}
		l.log().Warn("a tenant member is not running; retrying", zap.Error(err))
		timeutil.Sleep(l.ctx, retryInterval)
	}
	<-l.ctx.Done()
	for l.retired.Load() && l.k.ctx.Err() == nil {
		err := l.deleteData()
		if err == nil {
			return true
		}
		l.log().Warn("failed to remove the data of a tenant member", zap.Error(err))
		timeutil.Sleep(l.k.ctx, retryInterval)
	}
	return false
}

// discardOnceRetired keeps a full disk from blocking the deletion of a retired tenant member, which
// writes to the disk when it closes. Call stop only after l.ctx has ended.
func (l *localMember) discardOnceRetired() (stop func()) {
	stops := make(chan func(), 1)
	context.AfterFunc(l.ctx, func() {
		if l.retired.Load() {
			stops <- l.k.cfg.DiscardIfDiskFills(l.dir)
		}
		close(stops)
	})
	return func() {
		if stop := <-stops; stop != nil {
			stop()
		}
	}
}

// awaitRecord waits until the tenant's record has everything that this member needs to start. It
// returns false if l.ctx ends first.
func (l *localMember) awaitRecord() bool {
	for l.ctx.Err() == nil {
		t := l.record.Load()
		if t.State != kvdpb.Tenant_RESTORING && clusterstate.TenantMemberOf(t, l.member).GetReplica() != 0 {
			return true
		}
		select {
		case <-l.ctx.Done():
		case <-l.recordChanged:
		}
	}
	return false
}

// runOnce starts the tenant member, runs it until it stops, and returns the reason why it stopped.
func (l *localMember) runOnce() error {
	ctx, fail := context.WithCancelCause(l.ctx)
	defer fail(nil)
	tenantMember, err := l.open(ctx, fail)
	if err != nil {
		return err
	}
	r := &run{tenantMember, ctx, time.Now()}
	l.unjoined.Store(r)
	select {
	case <-ctx.Done():
	case <-l.k.started:
		err = tenantMember.Join(ctx)
	}
	l.unjoined.Store(nil)
	if err == nil && ctx.Err() == nil {
		l.serve(r)
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	l.k.stopSlots <- struct{}{}
	defer func() { <-l.k.stopSlots }()
	if l.k.graceful.Load() {
		tenantMember.HandOver()
	}
	tenantMember.Close()
	l.clientConns.endAll()
	return err
}

// open opens the tenant member once the limit on concurrent starts allows it. If a client or a peer
// is waiting for the member, it may use one of the slots for urgent starts instead.
func (l *localMember) open(ctx context.Context, fail func(error)) (tenantMember Member, err error) {
	var urgentSlots chan struct{}
	for turn := false; !turn; {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-l.urgent:
			urgentSlots = l.k.urgentSlots
		case l.k.startSlots <- struct{}{}:
			turn = true
			defer func() { go l.releaseStartSlot(ctx, tenantMember) }()
		case urgentSlots <- struct{}{}:
			turn = true
			defer func() { <-urgentSlots }()
		}
	}
	if err := l.makeDir(); err != nil {
		return nil, err
	}
	return l.k.runtime.Open(Place{
		Member: l.member, Dir: l.dir, Record: l.newestRecord, Fail: fail, Unattended: l.clientConns.none, MustExist: !l.k.isStarted(),
	})
}

// releaseStartSlot waits until this tenant member has caught up, and then frees its slot in the
// limit on concurrent starts, so that the next tenant member can start. It does not wait if the
// tenant has no quorum.
//
// Opening a member takes less time than its election. Without the wait, hundreds of elections would
// therefore run at once and make each other time out.
func (l *localMember) releaseStartSlot(ctx context.Context, tenantMember Member) {
	defer func() { <-l.k.startSlots }()
	if tenantMember == nil || !l.k.isStarted() || !l.hostsHaveQuorum() {
		return
	}
	for range overloadFactor {
		select {
		case <-ctx.Done():
		case <-tenantMember.CaughtUp():
		case <-time.After(startSlotTimeout):
			if l.k.cfg.Overloaded() {
				continue
			}
		}
		return
	}
}

// makeDir creates the tenant member's directory. The directory must exist before the member writes
// to the Raft log.
func (l *localMember) makeDir() error {
	if _, err := os.Stat(l.dir); err == nil {
		return nil
	}
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		return fmt.Errorf("create the directory of the tenant member: %w", err)
	}
	return errors.Join(diskutil.SyncDir(l.k.cfg.Dir), diskutil.SyncDir(filepath.Dir(l.k.cfg.Dir)))
}

// serve marks the tenant member as serving, and applies changes of the tenant's record to it until
// r.ctx ends.
func (l *localMember) serve(r *run) {
	l.set(r, nil)
	for r.ctx.Err() == nil {
		l.reconcileMembers(r)
		var again <-chan time.Time
		if err := r.Follow(r.ctx); err != nil {
			again = time.After(tickInterval)
		}
		select {
		case <-r.ctx.Done():
		case <-l.recordChanged:
		case <-again:
		}
	}
	l.set(nil, nil)
	// Wait for any background task that still uses the tenant member. The task's context has ended,
	// so the wait is short.
	_ = l.working.Acquire(context.Background(), 1)
	l.working.Release(1)
}

// background runs task in a goroutine, passing it the running tenant member. It returns false if
// the member is not serving or already has a task.
func (l *localMember) background(task func(context.Context, Member)) bool {
	if !l.working.TryAcquire(1) {
		return false
	}
	r := l.serving()
	if r == nil {
		l.working.Release(1)
		return false
	}
	go func() {
		defer l.working.Release(1)
		task(r.ctx, r.Member)
	}()
	return true
}

func (l *localMember) tick() {
	if r := l.serving(); r != nil {
		r.Tick()
		l.clientConns.endForbidden()
		l.reconcileMembers(r)
	}
}

// reconcileMembers adds and removes members of the tenant until they match the tenant's record in
// the host cluster. It does so only while the local member is the tenant's sequencer.
func (l *localMember) reconcileMembers(r *run) {
	own := r.Placement()
	promoted := func(s *kvdpb.Seat) bool {
		return s.State == kvdpb.Seat_JOINING && !l.k.cfg.HostCluster.View().Member(s.Host).GetLearner()
	}
	due := func() bool {
		t := l.record.Load()
		return own.Serving() && (changing(t) || slices.ContainsFunc(t.Seats, promoted) || len(own.Members()) != memberCount(t))
	}
	if !due() {
		return
	}
	l.background(func(ctx context.Context, tenantMember Member) {
		var refused uint64
		for wait := stepRetry; ctx.Err() == nil && due(); {
			t := l.record.Load()
			step, id := nextStep(t, l.k.cfg.HostCluster.View(), own.View(), tenantMember.Votes, refused)
			refused = 0
			if step != stepNone {
				err := step.take(ctx, l.k.cfg.HostCluster, own, t, id)
				l.k.follow(false)
				if err == nil {
					wait = stepRetry
				} else {
					l.log().Debug("retrying a membership change of a tenant", zap.Error(err))
				}
				if err != nil && step == stepRemove {
					refused = id
				}
			}
			timeutil.Sleep(ctx, wait)
			wait = min(wait*3/2, tickInterval)
		}
	})
}

// changing reports whether any member of tenant t is joining or leaving.
func changing(t *kvdpb.Tenant) bool { return slices.ContainsFunc(t.Seats, (*kvdpb.Seat).Changing) }

func memberCount(t *kvdpb.Tenant) (n int) {
	for range clusterstate.TenantMembers(t) {
		n++
	}
	return n
}

// requestReplacement marks a tenant member that can never run again as leaving, so that the
// scheduler replaces it. If it is the tenant's only member, it is left unchanged.
func (l *localMember) requestReplacement(why error) {
	t := l.record.Load()
	l.log().Error("a tenant member cannot run; it will be rebuilt from the other members if they have quorum", zap.Error(why))
	leave := func(tenantMember *kvdpb.Seat) bool {
		stays := tenantMember.State == kvdpb.Seat_SEATED || tenantMember.State == kvdpb.Seat_JOINING
		if stays {
			tenantMember.State = kvdpb.Seat_LEAVING
		}
		return stays
	}
	for memberCount(t) > 1 && l.ctx.Err() == nil && changeMember(l.ctx, l.k.cfg.HostCluster, t.Number, l.member, leave) != nil {
		timeutil.Sleep(l.ctx, retryInterval)
	}
}

func (l *localMember) deleteData() error {
	if err := l.writing.Acquire(l.k.ctx, 1); err != nil {
		return err
	}
	defer l.writing.Release(1)
	ctx, cancel := context.WithTimeout(l.k.ctx, time.Minute)
	defer cancel()
	if err := l.k.cfg.DeleteLogs(ctx, l.record.Load().Number); err != nil {
		return err
	}
	return os.RemoveAll(l.dir)
}
