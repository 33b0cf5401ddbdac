package peer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	minBackoff = 20 * time.Millisecond
	maxBackoff = time.Second
	// writeChunk limits the size of one write call, so that progress is visible during a large
	// frame.
	writeChunk = 256 << 10
)

// epoch is the origin of the monotonic times that now returns.
var epoch = time.Now()

func now() int64 { return int64(time.Since(epoch)) }

// outgoing is the sending end of one channel to one member. It has at most one connection, and one
// goroutine that dials and writes.
//
// Send appends to mu.pending and wakes the writer if it is idle. The writer swaps that buffer with
// the one it has just written, so two buffers are enough and a burst becomes one write.
type outgoing struct {
	m  *Mesh
	r  *remote
	ch Channel
	// wake signals the writer that frames are pending. kick interrupts a dial backoff.
	wake, kick chan struct{}
	// progress is when the peer last accepted or sent data, as a monotonic timestamp from the
	// function now.
	progress atomic.Int64
	// dialedLineage is set if the last handshake exchanged the tables that detect rolled-back Raft
	// logs (see lineage.go). Only the dialing goroutine uses it.
	dialedLineage bool

	mu struct {
		sync.Mutex
		// drained is signaled when the writer has taken the pending frames, or the connection has
		// ended.
		drained *sync.Cond
		conn    net.Conn
		// route is where conn leads. Without a connection it is zero, unless the member has
		// responded that it does not serve this channel yet.
		route   route
		pending []byte
		frames  int
		idle    bool
		// sharesLineage is set if the changes of the [lineage.Table] are sent on conn. lineageSent
		// is the last version of the table that was queued.
		sharesLineage bool
		lineageSent   uint64
		// up is closed when conn becomes non-nil, and replaced when it is lost.
		up      chan struct{}
		running bool
		// The field since is when the connection was last established or lost. The flag failed is
		// set once a dial or a connection has failed, and dialFailed while the last dial has.
		since              time.Time
		failed, dialFailed bool
		err                error
		// trying describes the dial in progress, and stop cancels that dial.
		trying attempt
		stop   context.CancelCauseFunc
	}
}

func newOutgoing(m *Mesh, r *remote, ch Channel) *outgoing {
	o := &outgoing{m: m, r: r, ch: ch, wake: make(chan struct{}, 1), kick: make(chan struct{}, 1)}
	o.mu.drained = sync.NewCond(&o.mu.Mutex)
	o.mu.up = make(chan struct{})
	return o
}

func (o *outgoing) send(frame []byte) error {
	if len(frame) > MaxFrame {
		return ErrFrameTooLarge
	}
	o.mu.Lock()
	if o.mu.conn == nil {
		err := o.demandLocked()
		o.mu.Unlock()
		return err
	}
	if o.fullLocked(len(frame)) {
		o.mu.Unlock()
		o.r.failures.Add(1)
		return ErrBacklog
	}
	o.queueLineageLocked()
	o.mu.pending = appendFrame(o.mu.pending, frameData, frame)
	o.mu.frames++
	wake := o.mu.idle
	o.mu.idle = false
	o.mu.Unlock()
	if wake {
		o.wakeWriter()
	}
	return nil
}

func (o *outgoing) sendWith(n int, fill func(b []byte) (int, error)) error {
	if n > MaxFrame {
		return ErrFrameTooLarge
	}
	o.mu.Lock()
	if o.mu.conn == nil {
		err := o.demandLocked()
		o.mu.Unlock()
		return err
	}
	conn := o.mu.conn
	for o.fullLocked(n) {
		o.mu.drained.Wait()
		if o.mu.conn != conn {
			o.mu.Unlock()
			return ErrNotConnected
		}
	}
	o.queueLineageLocked()
	at := len(o.mu.pending)
	o.mu.pending = slices.Grow(o.mu.pending, frameHeader+n)[:at+frameHeader+n]
	payload := o.mu.pending[at+frameHeader:]
	filled, err := fill(payload)
	if err == nil && (filled < 0 || filled > n) {
		err = fmt.Errorf("peer: %d bytes filled of %d", filled, n)
	}
	if err != nil {
		o.mu.pending = o.mu.pending[:at]
		o.mu.Unlock()
		return err
	}
	payload = payload[:filled]
	o.mu.pending = o.mu.pending[:at+frameHeader+filled]
	putFrameHeader(o.mu.pending[at:], frameData, payload)
	o.mu.frames++
	wake := o.mu.idle
	o.mu.idle = false
	o.mu.Unlock()
	if wake {
		o.wakeWriter()
	}
	return nil
}

func (o *outgoing) fullLocked(n int) bool {
	return len(o.mu.pending) > 0 && (len(o.mu.pending)+n > o.m.maxPending || o.mu.frames >= maxPendingFrames)
}

func (o *outgoing) wakeWriter() {
	syncutil.Wake(o.wake)
}

// kickDial cuts a backoff short, because the peer has just shown that it is alive.
func (o *outgoing) kickDial() {
	syncutil.Wake(o.kick)
}

var (
	errOtherURL   = errors.New("another address is likelier to lead to the member")
	errRelayFound = errors.New("a relay to the member was found")
	errOutrun     = errors.New("the member has restarted")
)

// dial connects to the member, directly or through a relay. It abandons a dial in progress and
// starts again if a more promising URL becomes known (see prefer), or if the search finds a relay.
func (o *outgoing) dial(search *relaySearch) (conn net.Conn, at route, err error) {
	for {
		ctx, stop := context.WithCancelCause(o.m.ctx)
		o.mu.Lock()
		o.mu.stop = stop
		o.mu.Unlock()
		if t := search.take(); t != nil {
			stop(nil)
			at = route{url: t.url, via: t.via}
			conn, at.incarnation, err = o.m.dialThrough(t, o.r.id, o.ch)
			return conn, at, err
		}
		conn, at, err = o.m.dialMesh(ctx, o.r.id, o.ch, o.try)
		o.try(attempt{})
		cause := context.Cause(ctx)
		stop(nil)
		if err == nil || !errors.Is(cause, errOtherURL) && !errors.Is(cause, errRelayFound) {
			return conn, at, err
		}
	}
}

func (o *outgoing) try(a attempt) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.trying = a
}

// prefer cancels the dial in progress, so that dialing starts over, if that dial is to a URL other
// than the given one. It also does so if the dial is uncertain of the member's address, and the
// member has just connected from another address (source).
func (o *outgoing) prefer(url string, source netip.Addr) {
	o.mu.Lock()
	defer o.mu.Unlock()
	a := o.mu.trying
	if a.url != "" && a.url != url || a.uncertain && source.IsValid() && a.ip != source {
		o.mu.stop(errOtherURL)
	}
}

// dropIfStale closes the connection if it leads to an incarnation of the member other than the
// given one. If the machine of that earlier incarnation has died, nothing else would close the
// connection.
func (o *outgoing) dropIfStale(incarnation uint64) {
	o.mu.Lock()
	ended := o.mu.conn != nil && o.mu.route.incarnation != incarnation
	o.mu.Unlock()
	if ended {
		o.breakConn(errOutrun)
	}
}

// demandLocked starts the goroutine that dials the member, unless it is already running. It returns
// the error for the caller that found no connection: ErrNotConnected, or ErrClosed if the mesh is
// closed.
func (o *outgoing) demandLocked() error {
	if !o.mu.running {
		if o.m.ctx.Err() != nil {
			return ErrClosed
		}
		o.mu.running = true
		o.mu.Unlock()
		started := o.m.begin()
		o.mu.Lock()
		if !started {
			o.mu.running = false
			return ErrClosed
		}
		go o.run()
	}
	return ErrNotConnected
}

func (o *outgoing) wait(ctx context.Context) error {
	for {
		o.mu.Lock()
		if o.mu.conn != nil {
			o.mu.Unlock()
			return nil
		}
		if err := o.demandLocked(); errors.Is(err, ErrClosed) {
			o.mu.Unlock()
			return err
		}
		up := o.mu.up
		o.mu.Unlock()
		select {
		case <-up:
		case <-ctx.Done():
			return fmt.Errorf("peer: connecting to member %016x: %w", o.r.id, o.waitError(ctx))
		case <-o.m.ctx.Done():
			return ErrClosed
		}
	}
}

func (o *outgoing) connected() (since time.Time, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.conn == nil {
		return time.Time{}, o.demandLocked()
	}
	return o.mu.since, nil
}

func (o *outgoing) waitError(ctx context.Context) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.err != nil {
		return o.mu.err
	}
	return ctx.Err()
}

// link is the state of a channel's outgoing connection.
type link struct {
	up, failed, dialFailed bool
	route
	since time.Time
	err   error
}

func (o *outgoing) link() link {
	o.mu.Lock()
	defer o.mu.Unlock()
	return link{up: o.mu.conn != nil, route: o.mu.route, failed: o.mu.failed, dialFailed: o.mu.dialFailed, since: o.mu.since, err: o.mu.err}
}

func (o *outgoing) breakConn(cause error) {
	o.mu.Lock()
	conn := o.mu.conn
	if conn != nil {
		o.mu.err = cause
	}
	o.mu.Unlock()
	if conn != nil {
		_ = conn.Close()
	}
}

// run dials the member and redials after each lost connection, until the mesh is closed or the
// member has no address.
func (o *outgoing) run() {
	defer o.m.wg.Done()
	delay := timeutil.NewBackoff(minBackoff, maxBackoff)
	search := o.searchRelay(o.m.cfg.relayAfter())
	defer func() { search.stop() }()
	for o.m.ctx.Err() == nil {
		began := time.Now()
		conn, at, err := o.dial(search)
		dialed := err == nil
		if dialed {
			o.m.clearRefusal(o.r.id)
			search.stop()
			err = o.serve(conn, at)
			searchAfter := o.m.cfg.relayAfter()
			if time.Since(began) > maxBackoff {
				delay.Reset()
				if at.via != 0 && !errors.Is(err, errDirectAgain) {
					searchAfter = 0 // the direct link is known to be broken
				}
			}
			search = o.searchRelay(searchAfter)
		}
		if o.m.ctx.Err() != nil {
			break
		}
		o.fail(err)
		if !dialed {
			o.recordFailedDial(at, err)
		}
		if !o.pause(delay.Next()) {
			break
		}
		if errors.Is(err, errNoAddress) && o.stopIfUnlisted() {
			return
		}
	}
	o.mu.Lock()
	o.mu.running = false
	o.mu.Unlock()
}

// stopIfUnlisted reports whether the dialing goroutine must exit because the member has no known
// address. The next Send starts the goroutine again.
//
// In that case, stopIfUnlisted also clears o.mu.failed. Nothing dials while the goroutine is
// stopped, so the flag would otherwise stay set. The member would then look unreachable even after
// it has been added to the member list.
func (o *outgoing) stopIfUnlisted() bool {
	if len(o.m.cfg.Addresses(o.r.id)) > 0 {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.mu.running, o.mu.failed, o.mu.dialFailed = false, false, false
	return true
}

// pause waits for a jittered backoff. It returns false if the mesh is closed.
func (o *outgoing) pause(backoff time.Duration) bool {
	t := time.NewTimer(backoff/2 + rand.N(backoff/2+1))
	defer t.Stop()
	select {
	case <-t.C:
	case <-o.kick:
	case <-o.m.ctx.Done():
		return false
	}
	return true
}

// recordFailedDial updates the channel's route after a dial has failed. A member that is only not
// ready for this channel has identified itself at that route, and already serves gRPC.
func (o *outgoing) recordFailedDial(at route, err error) {
	if refused, ok := errors.AsType[*RefusedError](err); !ok || refused.status != statusNotReady {
		at = route{}
	}
	o.mu.Lock()
	o.mu.route, o.mu.dialFailed = at, true
	o.mu.Unlock()
	o.r.routesChanged()
}

func (o *outgoing) fail(err error) {
	o.mu.Lock()
	o.r.failures.Add(1)
	changed := o.mu.err == nil || o.mu.err.Error() != err.Error()
	o.mu.failed, o.mu.err = true, err
	o.mu.Unlock()
	if refused, ok := errors.AsType[*RefusedError](err); ok {
		if refused.Removed() && o.m.cfg.OnRemoved != nil {
			o.m.cfg.OnRemoved(refused.Member)
		}
		if refused.Outlived() {
			o.m.stopOutlived(refused.Reason, refused)
		}
		if o.ch == ChannelRaft || refused.status != statusNotReady {
			o.m.logRefusal(o.r.id, "outgoing", refused.Reason)
		}
		if err == refused {
			return
		}
	}
	level := zap.DebugLevel
	if changed {
		level = zap.InfoLevel
	}
	o.m.log.Log(level, "no connection to peer", zap.String("member", fmt.Sprintf("%016x", o.r.id)),
		zap.Stringer("channel", o.ch), zap.Error(err))
}
