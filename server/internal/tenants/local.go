package tenants

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/kvd-io/kvd/internal/durable"
	"github.com/kvd-io/kvd/internal/notify"
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// retryInterval is the pause before a failed start or deletion is retried.
	retryInterval = 5 * time.Second
	// stepRetry is the first pause between the steps of a membership change.
	stepRetry = 50 * time.Millisecond
)

// localSeat represents a seat on this host, running or not, from the time that its record appears
// until its data is deleted.
type localSeat struct {
	k           *supervisor
	member      uint64
	dir         string
	record      atomic.Pointer[kvdpb.Tenant]
	clientConns clientConns

	// ctx ends when the host stops, or when the seat is retired because its record no longer has
	// it.
	ctx     context.Context
	cancel  context.CancelFunc
	retired atomic.Bool
	// restoring is set while a snapshot is received or loaded for the seat.
	restoring atomic.Bool
	upload    upload
	// recordChanged is signaled when the record changes, and urgent when a client or a peer is
	// waiting for the seat.
	recordChanged, urgent chan struct{}
	// writing is held while a snapshot is restored into the directory, or the directory is deleted.
	writing *semaphore.Weighted
	// working is held by the one task that uses the seat in the background.
	working *semaphore.Weighted

	mu struct {
		sync.Mutex
		// run is nil unless the seat serves. failure is the reason, or nil while the seat starts.
		run     *run
		failure error
		// changed is closed and replaced when run or failure changes.
		changed chan struct{}
	}
}

// run is a serving seat, with a context that is canceled when the seat stops.
type run struct {
	Seat
	ctx context.Context
}

func newLocalSeat(k *supervisor, t *kvdpb.Tenant, member uint64) *localSeat {
	l := &localSeat{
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

func (l *localSeat) log() *zap.Logger {
	t := l.record.Load()
	return l.k.cfg.Logger.With(zap.String("tenant", t.Name), zap.Uint32("number", t.Number))
}

func (l *localSeat) prioritize() { notify.Wake(l.urgent) }

// follow stores the newest record, and closes the connections that were admitted under another door
// version. The supervisor calls it with its lock held.
func (l *localSeat) follow(t *kvdpb.Tenant) {
	if l.record.Swap(t) != t {
		l.clientConns.admitUnder(t.DoorVersion)
		notify.Wake(l.recordChanged)
	}
}

func (l *localSeat) retire() {
	l.retired.Store(true)
	l.cancel()
}

// state returns the state of the seat, and a channel that is closed when that state changes.
func (l *localSeat) state() (r *run, changed <-chan struct{}, failure error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.run, l.mu.changed, l.mu.failure
}

// serving returns the running seat, or nil if it is not serving.
func (l *localSeat) serving() *run {
	r, _, _ := l.state()
	return r
}

func (l *localSeat) set(r *run, failure error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.run, l.mu.failure = r, failure
	close(l.mu.changed)
	l.mu.changed = make(chan struct{})
}

// runUntilRetired runs the seat until the host stops or the seat is retired. It then deletes the
// data of a retired seat, and reports whether it has done so.
func (l *localSeat) runUntilRetired() (gone bool) {
	for l.awaitRecord() {
		err := l.runOnce()
		if l.ctx.Err() != nil {
			break
		}
		_, permanent := errors.AsType[PermanentError](err)
		if permanent && clusterstate.SeatOf(l.record.Load(), l.member).State == kvdpb.Seat_LEAVING {
			break // the seat was leaving anyway
		}
		l.set(nil, err)
		if permanent {
			l.requestReplacement(err)
			break
		}
		l.log().Warn("a tenant member is not running; retrying", zap.Error(err))
		pause.For(l.ctx, retryInterval)
	}
	<-l.ctx.Done()
	for l.retired.Load() && l.k.ctx.Err() == nil {
		err := l.deleteData()
		if err == nil {
			return true
		}
		l.log().Warn("failed to remove the data of a tenant member", zap.Error(err))
		pause.For(l.k.ctx, retryInterval)
	}
	return false
}

// awaitRecord waits until the record has everything that the seat needs to start. It returns false
// if the seat's context ends first.
func (l *localSeat) awaitRecord() bool {
	for l.ctx.Err() == nil {
		t := l.record.Load()
		if t.State != kvdpb.Tenant_RESTORING && clusterstate.SeatOf(t, l.member).GetReplica() != 0 {
			return true
		}
		select {
		case <-l.ctx.Done():
		case <-l.recordChanged:
		}
	}
	return false
}

// runOnce runs the seat and returns the reason why it stopped.
func (l *localSeat) runOnce() error {
	ctx, fail := context.WithCancelCause(l.ctx)
	defer fail(nil)
	seat, err := l.open(ctx, fail)
	if err != nil {
		return err
	}
	if err = seat.Join(ctx); err == nil {
		l.serve(&run{seat, ctx})
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	l.k.stopSlots <- struct{}{}
	defer func() { <-l.k.stopSlots }()
	if l.k.graceful.Load() {
		seat.HandOver()
	}
	seat.Close()
	l.clientConns.endAll()
	return err
}

// open opens the seat when it gets a start slot, or earlier if the seat becomes urgent.
func (l *localSeat) open(ctx context.Context, fail func(error)) (seat Seat, err error) {
	var urgentSlots chan struct{}
	for turn := false; !turn; {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-l.urgent:
			urgentSlots = l.k.urgentSlots
		case l.k.startSlots <- struct{}{}:
			turn = true
			defer func() { go l.releaseStartSlot(ctx, seat) }()
		case urgentSlots <- struct{}{}:
			turn = true
			defer func() { <-urgentSlots }()
		}
	}
	if err := l.makeDir(); err != nil {
		return nil, err
	}
	return l.k.runtime.Open(Place{Member: l.member, Dir: l.dir, Record: l.record.Load, Fail: fail, Unattended: l.clientConns.none})
}

// releaseStartSlot lets the next seat start once this one has caught up, or at once if its tenant
// has no quorum. Opening is faster than an election, and hundreds of concurrent elections make each
// other time out.
func (l *localSeat) releaseStartSlot(ctx context.Context, seat Seat) {
	defer func() { <-l.k.startSlots }()
	t, alive := l.record.Load(), 0
	for _, s := range clusterstate.Seats(t) {
		if l.k.cfg.Alive(s.Host) {
			alive++
		}
	}
	if seat == nil || 2*alive <= seatCount(t) {
		return
	}
	for range overloadFactor {
		select {
		case <-ctx.Done():
		case <-seat.CaughtUp():
		case <-time.After(startSlotTimeout):
			if l.k.cfg.Overloaded() {
				continue
			}
		}
		return
	}
}

// makeDir creates the seat's directory. It must exist before the seat writes to the Raft log.
func (l *localSeat) makeDir() error {
	if _, err := os.Stat(l.dir); err == nil {
		return nil
	}
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		return fmt.Errorf("create the directory of the tenant member: %w", err)
	}
	return errors.Join(durable.SyncDir(l.k.cfg.Dir), durable.SyncDir(filepath.Dir(l.k.cfg.Dir)))
}

// serve applies record changes to the seat until the run ends.
func (l *localSeat) serve(r *run) {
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
	// A background task may still use the seat. Its context has ended, so the wait is short.
	_ = l.working.Acquire(context.Background(), 1)
	l.working.Release(1)
}

// background starts a task that uses the seat. It returns false if the seat does not serve or
// already has a task.
func (l *localSeat) background(task func(context.Context, Seat)) bool {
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
		task(r.ctx, r.Seat)
	}()
	return true
}

func (l *localSeat) tick() {
	if r := l.serving(); r != nil {
		r.Tick()
		l.reconcileMembers(r)
	}
}

// reconcileMembers changes the tenant's members to match the seats in its record, for as long as
// this seat is the tenant's sequencer.
func (l *localSeat) reconcileMembers(r *run) {
	own := r.Placement()
	due := func() bool {
		t := l.record.Load()
		return own.Serving() && (changing(t) || len(own.Members()) != seatCount(t))
	}
	if !due() {
		return
	}
	l.background(func(ctx context.Context, seat Seat) {
		var refused uint64
		for wait := stepRetry; ctx.Err() == nil && due(); {
			t := l.record.Load()
			step, id := nextStep(t, own.View(), seat.Votes, refused)
			if refused = 0; step != stepNone {
				err := step.take(ctx, l.k.cfg.HostCluster, own, t, id)
				if l.k.follow(false); err == nil {
					wait = stepRetry
				} else {
					l.log().Debug("retrying a membership change of a tenant", zap.Error(err))
				}
				if err != nil && step == stepRemove {
					refused = id
				}
			}
			pause.For(ctx, wait)
			wait = min(wait*3/2, tickInterval)
		}
	})
}

// changing reports whether a seat is joining or leaving.
func changing(t *kvdpb.Tenant) bool {
	for _, seat := range clusterstate.Seats(t) {
		if seat.State != kvdpb.Seat_SEATED {
			return true
		}
	}
	return false
}

func seatCount(t *kvdpb.Tenant) (n int) {
	for range clusterstate.Seats(t) {
		n++
	}
	return n
}

// requestReplacement marks a seat that can never run again as leaving, so that the scheduler
// replaces it. A tenant's only seat is left unchanged.
func (l *localSeat) requestReplacement(why error) {
	t := l.record.Load()
	l.log().Error("a tenant member cannot run; it will be rebuilt from the other members if they have quorum", zap.Error(why))
	leave := func(seat *kvdpb.Seat) bool {
		stays := seat.State == kvdpb.Seat_SEATED || seat.State == kvdpb.Seat_JOINING
		if stays {
			seat.State = kvdpb.Seat_LEAVING
		}
		return stays
	}
	for seatCount(t) > 1 && l.ctx.Err() == nil && changeSeat(l.ctx, l.k.cfg.HostCluster, t.Number, l.member, leave) != nil {
		pause.For(l.ctx, retryInterval)
	}
}

func (l *localSeat) deleteData() error {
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
