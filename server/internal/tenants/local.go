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
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// retryAfter is the pause before what has failed is tried again.
	retryAfter = 5 * time.Second
	// stepAgain is how often a tenant whose seats change looks whether it can take the next step.
	stepAgain = 50 * time.Millisecond
)

// local is a seat of this host from its record on until its data is gone, whether it runs or not.
type local struct {
	k      *keeper
	member uint64
	dir    string
	record atomic.Pointer[kvdpb.Tenant]
	guests guests

	// ctx ends when the host stops, or the seat is retired: the record has it no more.
	ctx     context.Context
	cancel  context.CancelFunc
	retired atomic.Bool
	// restoring is set while a snapshot is received or loaded for the seat.
	restoring atomic.Bool
	upload    upload
	// news is rung when the record has changed, urgent when somebody waits for the seat.
	news, urgent chan struct{}
	// writing is held by who makes the directory of a snapshot, and by who throws it away.
	writing *semaphore.Weighted
	// working is held by the one task that uses the seat in the background.
	working *semaphore.Weighted

	mu struct {
		sync.Mutex
		// run is nil unless the seat serves; failure says why, unless it is only starting.
		run     *run
		failure error
		// changed is closed and replaced when one of the two changes.
		changed chan struct{}
	}
}

// run is a seat while it serves.
type run struct {
	Seat
	ctx context.Context
}

func newLocal(k *keeper, t *kvdpb.Tenant, member uint64) *local {
	l := &local{k: k, member: member, dir: filepath.Join(k.cfg.Dir, DirName(t.Number, member)), news: make(chan struct{}, 1), urgent: make(chan struct{}, 1)}
	l.writing, l.working = semaphore.NewWeighted(1), semaphore.NewWeighted(1)
	l.ctx, l.cancel = context.WithCancel(k.ctx)
	l.record.Store(t)
	l.guests.admitUnder(t.DoorVersion)
	l.mu.changed = make(chan struct{})
	return l
}

func (l *local) log() *zap.Logger {
	t := l.record.Load()
	return l.k.cfg.Logger.With(zap.String("tenant", t.Name), zap.Uint32("number", t.Number))
}

func ring(bell chan struct{}) {
	select {
	case bell <- struct{}{}:
	default:
	}
}

func (l *local) hurry() { ring(l.urgent) }

// follow takes the newest record. Connections that were let in under another one end at once.
func (l *local) follow(t *kvdpb.Tenant) {
	if l.record.Swap(t) != t {
		l.guests.admitUnder(t.DoorVersion)
		ring(l.news)
	}
}

func (l *local) retire() {
	l.retired.Store(true)
	l.cancel()
}

// state tells how the seat is, and returns a channel that is closed when that changes.
func (l *local) state() (r *run, changed <-chan struct{}, failure error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.run, l.mu.changed, l.mu.failure
}

// serving is nil unless the seat serves.
func (l *local) serving() *run {
	r, _, _ := l.state()
	return r
}

func (l *local) set(r *run, failure error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.run, l.mu.failure = r, failure
	close(l.mu.changed)
	l.mu.changed = make(chan struct{})
}

// live runs the seat until the host stops, or throws it away in the end and returns true.
func (l *local) live() (gone bool) {
	for l.awaitRecord() {
		err := l.runOnce()
		if l.ctx.Err() != nil {
			break
		}
		_, unfit := errors.AsType[Unfit](err)
		if unfit && clusterstate.SeatOf(l.record.Load(), l.member).State == kvdpb.Seat_LEAVING {
			break // as it was planned
		}
		l.set(nil, err)
		if unfit {
			l.giveUp(err)
			break
		}
		l.log().Warn("a tenant member is not running; retrying", zap.Error(err))
		pause.For(l.ctx, retryAfter)
	}
	<-l.ctx.Done()
	for l.retired.Load() && l.k.ctx.Err() == nil {
		err := l.throwAway()
		if err == nil {
			return true
		}
		l.log().Warn("failed to remove the data of a tenant member", zap.Error(err))
		pause.For(l.k.ctx, retryAfter)
	}
	return false
}

// awaitRecord returns true once the record says all that the seat needs to start.
func (l *local) awaitRecord() bool {
	for l.ctx.Err() == nil {
		t := l.record.Load()
		if t.State != kvdpb.Tenant_RESTORING && clusterstate.SeatOf(t, l.member).GetReplica() != 0 {
			return true
		}
		select {
		case <-l.ctx.Done():
		case <-l.news:
		}
	}
	return false
}

// runOnce starts the seat, and returns why it has ended.
func (l *local) runOnce() error {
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
	l.k.stopping <- struct{}{}
	defer func() { <-l.k.stopping }()
	if l.k.orderly.Load() {
		seat.HandOver()
	}
	seat.Close()
	l.guests.endAll()
	return err
}

// open opens the seat in its turn, or before that if somebody waits for it.
func (l *local) open(ctx context.Context, fail func(error)) (seat Seat, err error) {
	var hurried chan struct{}
	for turn := false; !turn; {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-l.urgent:
			hurried = l.k.hurried
		case l.k.turns <- struct{}{}:
			turn = true
			defer func() { go l.endTurn(ctx, seat) }()
		case hurried <- struct{}{}:
			turn = true
			defer func() { <-hurried }()
		}
	}
	if err := l.makeDir(); err != nil {
		return nil, err
	}
	return l.k.runtime.Open(Place{Member: l.member, Dir: l.dir, Record: l.record.Load, Fail: fail, Unattended: l.guests.none})
}

// endTurn lets the next seat start once this one has caught up, unless it has no majority to do so
// with. Opening is quicker than electing, and hundreds of elections at once time each other out.
func (l *local) endTurn(ctx context.Context, seat Seat) {
	defer func() { <-l.k.turns }()
	t, alive := l.record.Load(), 0
	for _, s := range clusterstate.Seats(t) {
		if l.k.cfg.Alive(s.Host) {
			alive++
		}
	}
	if seat == nil || 2*alive <= seatCount(t) {
		return
	}
	for range strainedTurns {
		select {
		case <-ctx.Done():
		case <-seat.CaughtUp():
		case <-time.After(longestTurn):
			if l.k.cfg.Strained() {
				continue
			}
		}
		return
	}
}

// makeDir comes before anything of the seat is in the raft log.
func (l *local) makeDir() error {
	if _, err := os.Stat(l.dir); err == nil {
		return nil
	}
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		return fmt.Errorf("create the directory of the tenant member: %w", err)
	}
	return errors.Join(durable.SyncDir(l.k.cfg.Dir), durable.SyncDir(filepath.Dir(l.k.cfg.Dir)))
}

// serve has the seat follow the record until its run ends.
func (l *local) serve(r *run) {
	l.set(r, nil)
	for r.ctx.Err() == nil {
		l.tend(r)
		var again <-chan time.Time
		if err := r.Follow(r.ctx); err != nil {
			again = time.After(tickEvery)
		}
		select {
		case <-r.ctx.Done():
		case <-l.news:
		case <-again:
		}
	}
	l.set(nil, nil)
	// A background task may still use the seat. Its context has ended, so the wait is short.
	_ = l.working.Acquire(context.Background(), 1)
	l.working.Release(1)
}

// background runs a task with the seat, unless that does not serve or has one.
func (l *local) background(task func(context.Context, Seat)) bool {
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

func (l *local) tick() {
	if r := l.serving(); r != nil {
		r.Tick()
		l.tend(r)
	}
}

// tend has the tenant's members follow its seats, while this one is its sequencer.
func (l *local) tend(r *run) {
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
		for wait := stepAgain; ctx.Err() == nil && due(); {
			t := l.record.Load()
			step, id := nextStep(t, own.View(), seat.Votes, refused)
			if refused = 0; step != stepNone {
				err := step.take(ctx, l.k.cfg.First, own, t, id)
				if l.k.follow(false); err == nil {
					wait = stepAgain
				} else {
					l.log().Debug("retrying a membership change of a tenant", zap.Error(err))
				}
				if err != nil && step == stepRemove {
					refused = id
				}
			}
			pause.For(ctx, wait)
			wait = min(wait*3/2, tickEvery)
		}
	})
}

// changing tells whether a seat joins or leaves.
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

// giveUp has a seat replaced that can never run again. The only one of a tenant stays as it is.
func (l *local) giveUp(why error) {
	t := l.record.Load()
	l.log().Error("a tenant member cannot run; it will be rebuilt from the other members if they have quorum", zap.Error(why))
	leave := func(seat *kvdpb.Seat) bool {
		stays := seat.State == kvdpb.Seat_SEATED || seat.State == kvdpb.Seat_JOINING
		if stays {
			seat.State = kvdpb.Seat_LEAVING
		}
		return stays
	}
	for seatCount(t) > 1 && l.ctx.Err() == nil && changeSeat(l.ctx, l.k.cfg.First, t.Number, l.member, leave) != nil {
		pause.For(l.ctx, retryAfter)
	}
}

func (l *local) throwAway() error {
	if err := l.writing.Acquire(l.k.ctx, 1); err != nil {
		return err
	}
	defer l.writing.Release(1)
	ctx, cancel := context.WithTimeout(l.k.ctx, time.Minute)
	defer cancel()
	if err := l.k.cfg.Forget(ctx, l.record.Load().Number); err != nil {
		return err
	}
	return os.RemoveAll(l.dir)
}
