package sequencer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/shard/ownership"
)

// ErrBusy means that too many callers wait for the sequencer.
var ErrBusy = errors.New("placement: too many requests wait for the sequencer")

// ErrClosed means that the node was closed.
var ErrClosed = errors.New("placement: node is closed")

const (
	// maxWaiting limits the number of callers in each of the client's queues.
	maxWaiting = 1 << 16
	// MaxAllocate is the maximum number of revisions that one caller may request.
	MaxAllocate = 1 << 16

	// Soon and Later are the minimum and maximum backoff before a message is resent. They apply if
	// the message could not be delivered, or if it reached a member that is not the sequencer or
	// does not serve yet.
	Soon  = 10 * time.Millisecond
	Later = 160 * time.Millisecond
)

// Client is one member's connection to the sequencer. It has two independent message streams
// (lanes): the main lane for revisions, and the probe lane for reading the sequencer's clock. Each
// lane usually has one message in flight, and batches the requests that arrive meanwhile into its
// next message. An idle client sends immediately. Requests for the current revision bypass the
// lanes while a remote sequencer responds normally (see readings). [Client.BeginAllocate] adds
// further messages to the main lane.
//
// Rules:
//
//  1. The callers of a message are fixed when it is first sent. Later callers wait for the next
//     message.
//  2. A message on the main lane keeps its number when it is resent, so the same sequencer, or its
//     successor after a graceful handover, returns the same revisions. A probe assigns nothing, so
//     it gets a new number each time and serves all callers that are waiting by then.
//  3. A response counts only if it has the number of a message in flight. Late responses are
//     dropped, because their callers have been served.
//  4. The main lane serves its callers in order of arrival: each caller gets the result that it
//     would get if the callers were served one by one.
//  5. A message carries one auth version. If that version is outdated, the sequencer assigns
//     nothing. Callers of Allocate then get ownership.ErrOldAuth, while callers of Current succeed.
type Client struct {
	Me          uint64
	Incarnation uint64
	// Post sends a request to a member. If that is the local member and it can respond immediately,
	// Post returns the response with now set to true. An error means that the request was not sent.
	Post func(to uint64, a Request) (out Response, now bool, err error)
	// Sequencer returns the member to ask, and the epoch in which it is known to be the sequencer.
	Sequencer func() (member, epoch uint64)
	// RetryAfter is how long to wait for a response before resending.
	RetryAfter time.Duration
	// NewTimer returns a stopped timer that calls f when it fires.
	NewTimer func(f func()) timer
	Stats    *Counters
	Closed   chan struct{}
	// waiters is a pool of *waiter. The client owns a waiter until it has sent the result on the
	// waiter's channel. Then the caller owns the waiter and returns it to the pool. The waiter of a
	// canceled caller is not reused.
	waiters sync.Pool
	// roundTrip is the result of OverlapRoundTrip.
	roundTrip atomic.Int64
	// clock replaces time.Now in tests.
	clock func() time.Time

	mu struct {
		sync.Mutex
		lanes    [lanes]laneState
		readings readings
		// hint is the sequencer that another member named when it redirected a request.
		hint struct{ member, epoch uint64 }
	}
}

// laneState describes a lane's queue and its oldest unanswered message.
type laneState struct {
	overlapState
	queue []*waiter
	// inFlight holds the callers that wait for the response to the current message, in order.
	inFlight []*waiter
	busy     bool
	request  Request
	// sent is when the message was first sent to another member.
	sent time.Time
	// target is the member that the message was last sent to, and epoch is the epoch in which that
	// member was believed to be the sequencer.
	target, epoch uint64
	// tries counts the failed sends of the message.
	tries int
	// resent is set once the message has been sent again.
	resent bool
	// awaitingResponse is set while the message is believed to be on its way to a serving
	// sequencer.
	awaitingResponse bool
	timer            timer
}

// timer is the part of time.Timer that Client uses. Tests replace it.
type timer interface {
	Reset(d time.Duration) bool
	Stop() bool
}

// NewTimer is the production value of Client.NewTimer.
func NewTimer(f func()) timer {
	t := time.AfterFunc(time.Hour, f)
	t.Stop()
	return t
}

// waiter is a caller that waits for the sequencer's response.
type waiter struct {
	// n is the number of revisions to assign. Zero requests the current revision instead.
	n      int64
	offset int64
	// auth is the version of the users and roles against which the caller's permissions were
	// checked. It matters only if the caller requests new revisions.
	auth uint64
	// sent, if not nil, is set when the caller joins a message.
	sent *atomic.Bool
	done chan outcome
}

// markSent must be called before the first message with the caller's request is sent.
func (w *waiter) markSent() {
	if w.sent != nil {
		w.sent.Store(true)
	}
}

type outcome struct {
	grant ownership.Grant
	err   error
}

// Request asks the sequencer for n revisions, or for the current revision if n is zero. The result
// always comes from a message that was sent after the call began.
func (c *Client) Request(ctx context.Context, l Lane, n int64, auth uint64) (ownership.Grant, error) {
	w, err := c.admit(l, n, auth, nil)
	if err != nil {
		return ownership.Grant{}, err
	}
	return c.wait(ctx, l, w)
}

// BeginCurrent implements [ownership.Sequencer].
func (c *Client) BeginCurrent(sent *atomic.Bool) func(context.Context) (ownership.Grant, error) {
	w, err := c.admit(MainLane, 0, 0, sent)
	return c.waitFunc(w, err)
}

// waitFunc returns a function that waits for a caller of [MainLane], or fails with err.
func (c *Client) waitFunc(w *waiter, err error) func(context.Context) (ownership.Grant, error) {
	return func(ctx context.Context) (ownership.Grant, error) {
		if err != nil {
			return ownership.Grant{}, err
		}
		return c.wait(ctx, MainLane, w)
	}
}

func (c *Client) wait(ctx context.Context, l Lane, w *waiter) (ownership.Grant, error) {
	select {
	case o := <-w.done:
		w.done = invariants.RecycleChan(w.done)
		c.waiters.Put(invariants.Recycle(w))
		return o.grant, o.err
	case <-ctx.Done():
		return c.leave(l, w, ctx.Err())
	case <-c.Closed:
		return c.leave(l, w, ErrClosed)
	}
}

// admit queues a caller and returns its waiter. If possible, a request for the current revision is
// pipelined: it does not wait for earlier messages to be answered (see type readings). All other
// requests join the queue of the message stream l.
func (c *Client) admit(l Lane, n int64, auth uint64, sent *atomic.Bool) (*waiter, error) {
	if l == ProbeLane {
		defer c.stopReadings()
	} else if n == 0 {
		if w := c.enqueueReading(sent); w != nil {
			return w, nil
		}
	}
	return c.enqueue(l, n, auth, sent)
}

// enqueue adds a caller to the queue of the message stream l. If that stream has no message in
// flight, enqueue sends the caller's request to the sequencer immediately.
func (c *Client) enqueue(l Lane, n int64, auth uint64, sent *atomic.Bool) (*waiter, error) {
	if n < 0 || n > MaxAllocate {
		return nil, fmt.Errorf("placement: allocation of %d revisions", n)
	}
	c.mu.Lock()
	ls := &c.mu.lanes[l]
	if len(ls.queue) >= maxWaiting {
		c.mu.Unlock()
		return nil, ErrBusy
	}
	w := c.newWaiter(n, auth, sent)
	ls.queue = append(ls.queue, w)
	ready := c.nextLocked(l)
	c.mu.Unlock()
	if ready {
		c.drive(l)
	}
	return w, nil
}

func (c *Client) newWaiter(n int64, auth uint64, sent *atomic.Bool) *waiter {
	w, _ := c.waiters.Get().(*waiter)
	if w == nil {
		w = &waiter{done: make(chan outcome, 1)}
	}
	w.n, w.offset, w.auth, w.sent = n, 0, auth, sent
	return w
}

// leave removes a canceled caller from the queue. If the caller's response has already arrived,
// leave returns that response, and otherwise err. If the request was sent but not yet answered, the
// revisions that are assigned to the caller are never used.
func (c *Client) leave(l Lane, w *waiter, err error) (ownership.Grant, error) {
	c.mu.Lock()
	ls := &c.mu.lanes[l]
	if i := slices.Index(ls.queue, w); i >= 0 {
		ls.queue = slices.Delete(ls.queue, i, i+1)
	}
	c.mu.Unlock()
	select {
	case o := <-w.done:
		return o.grant, o.err
	default:
		return ownership.Grant{}, err
	}
}

// nextLocked batches the callers that are queued on the message stream l into a new message. It
// returns false if no caller is queued or a message is still in flight.
func (c *Client) nextLocked(l Lane) bool {
	ls := &c.mu.lanes[l]
	if ls.busy || len(ls.queue) == 0 {
		return false
	}
	ls.request, ls.inFlight = c.batchLocked(l, ls.request.Number+1, ls.inFlight[:0])
	ls.busy = true
	ls.tries, ls.resent, ls.floor = 0, false, 0
	return true
}

// batchLocked moves waiters from the queue to callers, and returns their message. Callers that
// request new revisions share a message only if they have the same auth version.
func (c *Client) batchLocked(l Lane, number uint64, callers []*waiter) (Request, []*waiter) {
	ls := &c.mu.lanes[l]
	count, taken, auth := int64(0), 0, uint64(0)
	for _, w := range ls.queue {
		if count+w.n > maxCount || (count > 0 && w.n > 0 && w.auth != auth) {
			break
		}
		if w.n > 0 {
			auth = w.auth
		}
		w.markSent()
		w.offset = count
		count += w.n
		taken++
	}
	callers = append(callers, ls.queue[:taken]...)
	rest := copy(ls.queue, ls.queue[taken:])
	clear(ls.queue[rest:])
	ls.queue = ls.queue[:rest]
	c.Stats.Messages.Add(1)
	return Request{lane: l, Incarnation: c.Incarnation, Number: number, Count: count, auth: auth}, callers
}

// drive sends the current batch of requests on the message stream l to the sequencer. A sequencer
// on this member may respond immediately, in which case drive continues with the next batch.
func (c *Client) drive(l Lane) {
	for {
		target, epoch := c.target()
		c.mu.Lock()
		ls := &c.mu.lanes[l]
		if !ls.busy {
			c.mu.Unlock()
			return
		}
		a := ls.request
		ls.target, ls.epoch = target, epoch
		ls.awaitingResponse = target != 0
		if target == 0 {
			c.backOffLocked(l)
			c.mu.Unlock()
			return
		}
		if target != c.Me {
			if !ls.resent {
				ls.sent = c.now()
			}
			c.armLocked(l, c.retryAfter(l))
		}
		c.mu.Unlock()

		out, now, err := c.Post(target, a)
		switch {
		case err != nil:
			c.failed(l, a.Number)
			return
		case !now:
			if target == c.Me {
				c.await(l, a.Number)
			} else if l == MainLane {
				c.postAfter(a.Number)
			}
			return
		case !c.responseFrom(&out, epoch):
			return
		}
	}
}

// probeRetryFactor multiplies the retry timeout (Client.RetryAfter) for probes, which are requests
// for the time on the sequencer's clock. After the client resends a probe, it ignores the response
// to the earlier attempt. So if the timeout were shorter than the sequencer's response time, no
// probe would ever succeed.
const probeRetryFactor = 4

func (c *Client) retryAfter(l Lane) time.Duration {
	if l == ProbeLane {
		return probeRetryFactor * c.RetryAfter
	}
	return c.RetryAfter
}

// target returns the member to send requests to: the sequencer in the applied state, unless a
// redirect has named the sequencer of a later epoch.
func (c *Client) target() (member, epoch uint64) {
	member, epoch = c.Sequencer()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.hint.epoch > epoch && c.mu.hint.member != 0 {
		return c.mu.hint.member, c.mu.hint.epoch
	}
	return member, epoch
}

// await starts the retry timer for a message that the local sequencer has queued instead of
// answering immediately.
func (c *Client) await(l Lane, number uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ls := &c.mu.lanes[l]; ls.busy && ls.request.Number == number {
		c.armLocked(l, c.retryAfter(l))
	}
}

// failed schedules a retry of a message that could not be sent.
func (c *Client) failed(l Lane, number uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ls := &c.mu.lanes[l]; ls.busy && ls.request.Number == number {
		c.backOffLocked(l)
	}
}

// backOffLocked schedules a resend of the current message, with exponential backoff.
func (c *Client) backOffLocked(l Lane) {
	ls := &c.mu.lanes[l]
	ls.awaitingResponse = false
	wait := timeutil.BackoffDelay(Soon, Later, ls.tries)
	ls.tries++
	c.armLocked(l, wait)
}

func (c *Client) armLocked(l Lane, d time.Duration) {
	ls := &c.mu.lanes[l]
	if ls.timer == nil {
		ls.timer = c.NewTimer(func() { c.resend(l) })
	}
	ls.timer.Reset(d)
}

// resend sends the unanswered message of the message stream l to the sequencer again, if there is
// such a message.
func (c *Client) resend(l Lane) {
	select {
	case <-c.Closed:
		return
	default:
	}
	c.mu.Lock()
	ready := c.prepareResendLocked(l)
	c.mu.Unlock()
	if ready {
		c.drive(l)
	}
}

// prepareResendLocked prepares the unanswered message of the message stream l to be resent. It
// returns false if there is no such message.
func (c *Client) prepareResendLocked(l Lane) bool {
	ls := &c.mu.lanes[l]
	if !ls.busy {
		return false
	}
	c.Stats.Resent.Add(1)
	ls.resent = true
	if l == ProbeLane {
		// A probe only reads the sequencer's clock and assigns no revisions, so its retry can serve
		// more callers. Add the callers that were queued after the previous attempt, and give the
		// message a new number.
		ls.request.Number++
		ls.inFlight = append(ls.inFlight, ls.queue...)
		clear(ls.queue)
		ls.queue = ls.queue[:0]
	}
	return true
}

// Kick resends the unanswered messages without waiting for their retry timers. Call it when the
// sequencer may have changed.
func (c *Client) Kick() {
	target, epoch := c.target()
	defer c.stopReadingsIf(func(m, e uint64) bool { return m != target || e != epoch })
	for l := range lanes {
		c.mu.Lock()
		ls := &c.mu.lanes[l]
		ready := ls.busy && target != 0 && (target != ls.target || epoch != ls.epoch || !ls.awaitingResponse)
		if ready {
			ls.tries = 0
			ready = c.prepareResendLocked(l)
		}
		c.mu.Unlock()
		if ready {
			c.drive(l)
		}
	}
}

// PeerDown schedules a resend of the messages that were in flight to a member whose connection was
// lost.
//
// It backs off, because resending immediately could cause a busy loop. If the destination is a
// tenant member that is not running, its host returns each message as undeliverable, and each
// returned message causes another call of PeerDown.
func (c *Client) PeerDown(member uint64) {
	defer c.stopReadingsIf(func(m, _ uint64) bool { return m == member })
	c.mu.Lock()
	defer c.mu.Unlock()
	for l := range lanes {
		if ls := &c.mu.lanes[l]; ls.busy && ls.target == member && ls.awaitingResponse {
			c.backOffLocked(l)
		}
	}
}

// HandleResponse processes an asynchronous response.
func (c *Client) HandleResponse(a *Response) {
	if a.number > firstReading {
		c.handleReadingResponse(a)
		return
	}
	_, epoch := c.target()
	if c.responseFrom(a, epoch) {
		c.drive(a.lane)
	}
	c.overlap()
}

// responseFrom processes a response from the sequencer, and reports whether the client has a
// message to send now. The parameter "known" is the newest sequencer epoch that the client knows.
// If the response redirects to a sequencer of a later epoch, the client follows it immediately.
// After any other redirect, the client backs off first.
func (c *Client) responseFrom(a *Response, known uint64) bool {
	c.mu.Lock()
	ls := &c.mu.lanes[a.lane]
	if a.incarnation == c.Incarnation && ls.keepEarly(a) {
		c.mu.Unlock()
		return false
	}
	if !ls.busy || a.number != ls.request.Number || a.incarnation != c.Incarnation || ls.superseded(a) {
		c.mu.Unlock()
		c.Stats.Late.Add(1)
		return false
	}
	switch {
	case a.verdict == notSequencer:
		defer c.mu.Unlock()
		if a.hint != 0 && a.stamp.SeqEpoch > max(known, c.mu.hint.epoch) {
			c.mu.hint.member, c.mu.hint.epoch = a.hint, a.stamp.SeqEpoch
			return c.prepareResendLocked(a.lane)
		}
		c.backOffLocked(a.lane)
		return false
	case a.verdict == notServing && a.lane == MainLane:
		// The sequencer is not serving yet. Requests for revisions must wait until it is, so retry
		// after a backoff.
		defer c.mu.Unlock()
		c.backOffLocked(a.lane)
		return false
	}
	defer c.mu.Unlock()
	c.deliverLocked(a)
	for len(ls.behind) > 0 {
		if a = ls.promote(a); a == nil {
			if ls.awaitingResponse {
				c.armLocked(MainLane, c.RetryAfter)
			}
			// A local sequencer gets one message at a time.
			return ls.target == c.Me
		}
		c.deliverLocked(a)
	}
	if ls.timer != nil {
		ls.timer.Stop()
	}
	ls.busy = false
	return c.nextLocked(a.lane)
}

// deliverLocked serves the callers of a lane's oldest message.
func (c *Client) deliverLocked(a *Response) {
	ls := &c.mu.lanes[a.lane]
	if a.lane == MainLane {
		c.allowReadingsLocked()
		c.measureLocked()
	}
	for i, w := range ls.inFlight {
		// This never blocks: the channel has a buffer of one, and each waiter gets one outcome.
		w.done <- a.outcomeFor(w)
		ls.inFlight[i] = nil
	}
}

// outcomeFor extracts one caller's result from the response to a batch of requests.
func (a *Response) outcomeFor(w *waiter) outcome {
	g := ownership.Grant{First: a.first + w.offset, Reading: a.stamp}
	switch {
	case a.verdict == notServing:
		return outcome{err: &ownership.ErrNotServing{SeqEpoch: a.stamp.SeqEpoch}}
	case a.verdict == refused && w.n > 0:
		return outcome{err: ownership.ErrOldAuth}
	case a.verdict == refused:
		// This caller only asked for the current revision, which a rejection also carries. Do not
		// add w.offset, the number of revisions that earlier callers in the batch requested,
		// because the sequencer assigned none of them.
		g.First = a.first
	}
	if w.n == 0 {
		g.First--
	}
	return outcome{grant: g}
}

// Close makes all waiting callers return ErrClosed, and stops the retry timers.
func (c *Client) Close() {
	close(c.Closed)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.readings.stopTimer()
	for l := range lanes {
		if t := c.mu.lanes[l].timer; t != nil {
			t.Stop()
		}
	}
}
