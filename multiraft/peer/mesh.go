package peer

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// Handler processes one frame on the connection's reader goroutine. The frame is valid only during
// the call.
type Handler func(from uint64, frame []byte)

// Mesh manages this member's network connections to and from all other members. It is safe for
// concurrent use.
type Mesh struct {
	cfg    Config
	log    *zap.Logger
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	bulk   *bulk

	handlers [numChannels]atomic.Pointer[Handler]
	// remotes is copied on write, so that Send finds a member without a lock.
	remotes atomic.Pointer[map[uint64]*remote]
	// maxPending is maxPendingBytes, unless a test overrides it.
	maxPending int
	// lookup resolves host names. Tests replace it.
	lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)
	// unidentified is a semaphore that limits the connections that have not finished their
	// handshake.
	unidentified chan struct{}
	// relaying counts the connections that this member relays for others.
	relaying atomic.Int64

	mu struct {
		sync.Mutex
		started, closed bool
		conns           map[net.Conn]struct{}
		down, accepted  []func(member uint64, ch Channel)
		refusals        map[uint64]string
	}
}

// remote holds the connections and statistics for one other member.
type remote struct {
	id  uint64
	out [numChannels]*outgoing
	in  [numChannels]incomingSlot
	way way
	// follower ties the gRPC connections to the routes of out and in.
	follower follower
	// kept is set once Keep has been called for the member. linksDue is the time, from the function
	// now, until which Missing waits for connections that are being established.
	kept     atomic.Bool
	linksDue atomic.Int64
	rtt      atomic.Int64
	// heard is when bytes last arrived on any of the member's channels, from the function now.
	heard atomic.Int64
	// offered is the encoded [lineage.Table] (the write history of all members' Raft logs) that the
	// member sent in a recent handshake, or nil. consultWitnesses compares it with other members'
	// tables to detect a Raft log that was rolled back.
	offered atomic.Pointer[[]byte]
	// rtts is the histogram of ping round-trip times. The counters sent, received and failures
	// count bytes sent, bytes received and errors. Status reports all four.
	rtts                     *timeutil.Histogram
	sent, received, failures atomic.Uint64
}

// The histogram buckets match etcd's.
const (
	lowestRTT  = 100 * time.Microsecond
	rttBuckets = 16
)

// New validates the configuration and returns a mesh that is not listening yet. Register services
// and set handlers before calling Start.
func New(cfg Config) (*Mesh, error) {
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	m := &Mesh{cfg: cfg, log: cfg.Logger, maxPending: maxPendingBytes, unidentified: make(chan struct{}, maxUnidentified)}
	m.lookup = net.DefaultResolver.LookupNetIP
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.remotes.Store(&map[uint64]*remote{})
	m.mu.conns = make(map[net.Conn]struct{})
	m.mu.refusals = make(map[uint64]string)
	m.bulk = newBulk(m)
	return m, nil
}

// Start begins to accept connections.
func (m *Mesh) Start() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return ErrClosed
	}
	if m.mu.started {
		return fmt.Errorf("peer: started twice")
	}
	m.mu.started = true
	m.bulk.start()
	for _, l := range m.cfg.Listeners {
		m.wg.Add(1)
		go m.accept(l)
	}
	return nil
}

// Close closes all connections and waits for running handlers. Frames that have not been written
// yet are lost.
func (m *Mesh) Close() {
	m.mu.Lock()
	if m.mu.closed {
		m.mu.Unlock()
		m.wg.Wait()
		return
	}
	m.mu.closed = true
	conns := slices.Collect(maps.Keys(m.mu.conns))
	m.mu.Unlock()
	m.cancel()
	for _, l := range m.cfg.Listeners {
		_ = l.Close()
	}
	m.bulk.close()
	for _, c := range conns {
		_ = c.Close()
	}
	m.wg.Wait()
}

// MemberID returns this member's id.
func (m *Mesh) MemberID() uint64 { return m.cfg.MemberID }

// ClusterID returns the cluster's id.
func (m *Mesh) ClusterID() uint64 { return m.cfg.ClusterID }

// Handle sets the handler for a channel's frames. Until it is set, other members cannot connect to
// that channel.
func (m *Mesh) Handle(ch Channel, h func(from uint64, frame []byte)) {
	handler := Handler(h)
	m.handlers[ch].Store(&handler)
}

// NotifyDown registers a callback for the loss of a connection to or from a member. The outcome of
// everything in flight on that channel is unknown: requests may have arrived, and responses may be
// lost.
func (m *Mesh) NotifyDown(f func(member uint64, ch Channel)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.down = append(m.mu.down, f)
}

// NotifyAccepted registers a callback for each accepted connection. It runs before the other member
// learns that the connection is established, and so before that member can send a frame on it.
func (m *Mesh) NotifyAccepted(f func(member uint64, ch Channel)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.accepted = append(m.mu.accepted, f)
}

func (m *Mesh) notifyAccepted(member uint64, ch Channel) { m.notify(&m.mu.accepted, member, ch) }

func (m *Mesh) notifyDown(member uint64, ch Channel) { m.notify(&m.mu.down, member, ch) }

// notify calls each callback in a list that mu guards, without holding mu during the calls.
func (m *Mesh) notify(list *[]func(member uint64, ch Channel), member uint64, ch Channel) {
	m.mu.Lock()
	all := *list
	m.mu.Unlock()
	for _, f := range all {
		f(member, ch)
	}
}

// Send queues a copy of the frame for a member, and does not block. Each connection's writer sends
// its queued frames together. The errors are ErrNotConnected, ErrBacklog, ErrFrameTooLarge, ErrSelf
// and ErrClosed, and all mean that the frame was not sent.
func (m *Mesh) Send(to uint64, ch Channel, frame []byte) error {
	o, err := m.outgoing(to, ch)
	if err != nil {
		return err
	}
	return o.send(frame)
}

// SendWith is like Send, but lets the caller encode the frame directly into the connection's
// buffer. The callback fill writes a frame of at most n bytes and returns its length. fill runs
// under the connection's lock and must not call the Mesh.
//
// If the send queue is full, SendWith does not return ErrBacklog. It waits until the queue has
// drained or the connection is lost.
func (m *Mesh) SendWith(to uint64, ch Channel, n int, fill func(b []byte) (int, error)) error {
	o, err := m.outgoing(to, ch)
	if err != nil {
		return err
	}
	return o.sendWith(n, fill)
}

// WaitConnected waits until there is an outgoing connection to the member, or the context is done.
func (m *Mesh) WaitConnected(ctx context.Context, to uint64, ch Channel) error {
	o, err := m.outgoing(to, ch)
	if err != nil {
		return err
	}
	return o.wait(ctx)
}

// Connected returns when the outgoing connection to a member was established. If there is none, it
// starts a dial and returns ErrNotConnected, or ErrClosed after Close. It does not block.
func (m *Mesh) Connected(to uint64, ch Channel) (since time.Time, err error) {
	o, err := m.outgoing(to, ch)
	if err != nil {
		return time.Time{}, err
	}
	return o.connected()
}

// Lost reports whether a channel has neither an outgoing connection to the member nor an incoming
// connection from it. It does not block.
func (m *Mesh) Lost(member uint64, ch Channel) bool {
	r := (*m.remotes.Load())[member]
	if r == nil {
		return true
	}
	return !r.out[ch].link().up && !r.in[ch].connected()
}

// Silence returns how long ago the last bytes from a member arrived, on any channel and in either
// direction. A running member is heard at least every 500 ms. Silence returns 0 if the member has
// never been connected. It does not block.
func (m *Mesh) Silence(member uint64) time.Duration {
	r := (*m.remotes.Load())[member]
	if r == nil {
		return 0
	}
	heard := r.heard.Load()
	if heard == 0 {
		return 0
	}
	return time.Duration(now() - heard)
}

// Disconnect closes all connections with a member that has been removed from the cluster.
func (m *Mesh) Disconnect(member uint64) {
	if err := m.cfg.Runs.forget(member); err != nil {
		m.log.Warn("could not forget a member's runs", zap.Error(err))
	}
	r := (*m.remotes.Load())[member]
	if r == nil {
		return
	}
	for ch := range r.out {
		if o := r.out[ch]; o != nil {
			o.breakConn(fmt.Errorf("peer: disconnected"))
		}
		r.in[ch].closeConn()
	}
	m.bulk.disconnect(member)
}

// Registrar returns the registry for gRPC services between members. Register them before Start.
func (m *Mesh) Registrar() grpc.ServiceRegistrar { return m.bulk.server }

// Conn returns the gRPC connection to a member, for bulk traffic. It is shared; callers do not
// close it. Its calls fail with Unavailable when the member is found to be down or has restarted.
func (m *Mesh) Conn(to uint64) (*grpc.ClientConn, error) { return m.bulk.conn(to) }

// Alive reports whether a member is connected in both directions. It is cheaper than Peers.
func (m *Mesh) Alive(member uint64) bool {
	r := (*m.remotes.Load())[member]
	if r == nil {
		return false
	}
	for ch := range r.in {
		if r.in[ch].connected() {
			reached, _, _ := r.reached()
			return reached
		}
	}
	return false
}

// Peers returns the status of every member that was connected or dialed, ordered by ID.
func (m *Mesh) Peers() []Status {
	remotes := *m.remotes.Load()
	all := make([]Status, 0, len(remotes))
	for _, r := range remotes {
		all = append(all, r.status())
	}
	sort.Slice(all, func(i, j int) bool { return all[i].Member < all[j].Member })
	return all
}

func (r *remote) status() Status {
	s := Status{
		Member: r.id, Via: r.via(), RTT: time.Duration(r.rtt.Load()), RTTs: r.rtts.Snapshot(),
		Sent: r.sent.Load(), Received: r.received.Load(), Failures: r.failures.Load(),
	}
	s.Connected, s.Since, s.Err = r.reached()
	for ch := range r.in {
		if up, at := r.in[ch].reachedAt(); up {
			s.Incoming++
			s.ReachedAt = at
		}
	}
	return s
}

// reached reports whether this member can reach the remote member. It also returns when the remote
// member last became reachable or unreachable. A channel that is still on its first dial affects
// neither result.
func (r *remote) reached() (connected bool, since time.Time, err error) {
	var first, reconnected, lost time.Time
	down := false
	for _, o := range r.out {
		l := o.link()
		switch {
		case l.failed && l.up:
			reconnected = latest(reconnected, l.since)
		case l.failed:
			down = true
			lost = earliest(lost, l.since)
			err = cmp.Or(err, l.err)
		case l.up:
			first = earliest(first, l.since)
		}
	}
	switch {
	case down:
		return false, lost, err
	case !reconnected.IsZero():
		return true, reconnected, nil
	}
	return !first.IsZero(), first, nil
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// earliest returns the earlier of two times, ignoring zero values.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || (b.Before(a) && !b.IsZero()) {
		return b
	}
	return a
}

// remote returns a member's record, and creates it if necessary.
func (m *Mesh) remote(id uint64) *remote {
	if r := (*m.remotes.Load())[id]; r != nil {
		return r
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	old := *m.remotes.Load()
	if r := old[id]; r != nil {
		return r
	}
	r := &remote{id: id, rtts: timeutil.NewHistogram(lowestRTT, rttBuckets)}
	for ch := range r.out {
		r.out[ch] = newOutgoing(m, r, Channel(ch))
	}
	grown := make(map[uint64]*remote, len(old)+1)
	maps.Copy(grown, old)
	grown[id] = r
	m.remotes.Store(&grown)
	return r
}

func (m *Mesh) outgoing(to uint64, ch Channel) (*outgoing, error) {
	if to == m.cfg.MemberID {
		return nil, ErrSelf
	}
	if to == 0 || ch >= numChannels {
		return nil, fmt.Errorf("peer: no member %d or %v", to, ch)
	}
	return m.remote(to).out[ch], nil
}

// track registers a connection, so that Close closes it. If the mesh is already closed, track
// closes the connection and returns false.
func (m *Mesh) track(c net.Conn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		_ = c.Close()
		return false
	}
	m.mu.conns[c] = struct{}{}
	return true
}

// tracked is the number of open connections, without those that are relayed for other members.
func (m *Mesh) tracked() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.mu.conns) - 2*int(m.relaying.Load())
}

func (m *Mesh) untrack(c net.Conn) {
	m.mu.Lock()
	delete(m.mu.conns, c)
	m.mu.Unlock()
	_ = c.Close()
}

// begin registers a goroutine that Close waits for. It returns false if the mesh is closed.
func (m *Mesh) begin() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return false
	}
	m.wg.Add(1)
	return true
}

// logRefusal logs a rejected connection as a warning, or at debug level if the reason is unchanged.
func (m *Mesh) logRefusal(member uint64, direction, reason string, fields ...zap.Field) {
	m.mu.Lock()
	key := direction + reason
	known := m.mu.refusals[member] == key
	if !known && len(m.mu.refusals) < 4096 {
		m.mu.refusals[member] = key
	}
	m.mu.Unlock()
	level := zap.WarnLevel
	if known {
		level = zap.DebugLevel
	}
	m.log.Log(level, "peer connection refused", append(fields,
		zap.String("direction", direction), zap.String("member", fmt.Sprintf("%016x", member)), zap.String("reason", reason))...)
}

func (m *Mesh) clearRefusal(member uint64) {
	m.mu.Lock()
	delete(m.mu.refusals, member)
	m.mu.Unlock()
}
