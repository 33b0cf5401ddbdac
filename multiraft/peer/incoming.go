package peer

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/version"
)

// incomingSlot holds the current incoming connection from one member on one channel. It stores the
// raw connection below TLS, whose Close never blocks.
type incomingSlot struct {
	mu   sync.Mutex
	conn net.Conn
	done chan struct{}
	// incarnation identifies the peer's process, and changes each time the peer restarts. The field
	// at is the URL that the peer dialed to reach this member.
	incarnation uint64
	at          string
	// heard counts the bytes that arrived.
	heard atomic.Uint64
}

func (s *incomingSlot) connected() bool {
	up, _ := s.reachedAt()
	return up
}

func (s *incomingSlot) reachedAt() (up bool, url string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn == nil {
		return false, ""
	}
	return true, s.at
}

func (s *incomingSlot) closeConn() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn != nil {
		_ = s.conn.Close()
	}
}

// take closes the slot's previous connection, waits for its reader to exit, and stores conn in the
// slot. It returns false if the previous reader does not exit within handshakeTimeout.
func (s *incomingSlot) take(ctx context.Context, conn net.Conn, h hello) bool {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	for {
		s.mu.Lock()
		if s.conn == nil {
			s.conn, s.done, s.incarnation, s.at = conn, make(chan struct{}), h.incarnation, h.at
			s.mu.Unlock()
			return true
		}
		_ = s.conn.Close()
		done := s.done
		s.mu.Unlock()
		select {
		case <-done:
		case <-ctx.Done():
			return false
		}
	}
}

// rival reports whether the slot's connection belongs to a different incarnation of the member, and
// that process is still sending data. It may block for two periods of rivalWait.
func (s *incomingSlot) rival(ctx context.Context, incarnation uint64) bool {
	s.mu.Lock()
	other, done := s.conn != nil && s.incarnation != incarnation, s.done
	s.mu.Unlock()
	if !other {
		return false
	}
	for range 2 {
		before := s.heard.Load()
		wait := time.NewTimer(rivalWait)
		select {
		case <-wait.C:
		case <-done:
		case <-ctx.Done():
		}
		if !wait.Stop() && s.heard.Load() != before {
			continue
		}
		return false
	}
	return true
}

func (s *incomingSlot) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conn = nil
	close(s.done)
}

// accept accepts connections from one listener until the listener is closed.
func (m *Mesh) accept(l net.Listener) {
	defer m.wg.Done()
	delay := timeutil.NewBackoff(5*time.Millisecond, time.Second)
	for {
		conn, err := l.Accept()
		if err != nil {
			if m.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			// The likely cause is a lack of file descriptors, so retry after a delay.
			m.log.Warn("accepting a peer connection failed", zap.Error(err))
			if !delay.Wait(m.ctx) {
				return
			}
			continue
		}
		delay.Reset()
		if m.cfg.Admit != nil && !m.cfg.Admit(m.tracked()) {
			_ = conn.Close()
			continue
		}
		select {
		case m.unidentified <- struct{}{}:
		default:
			_ = conn.Close()
			continue
		}
		if !m.track(conn) {
			return
		}
		m.wg.Add(1)
		go m.identify(conn)
	}
}

// identify detects the protocol of a new connection, and serves it.
func (m *Mesh) identify(raw net.Conn) {
	defer m.wg.Done()
	identified := sync.OnceFunc(func() { <-m.unidentified })
	defer identified()
	if !m.serveAccepted(raw, raw, m.cfg.ServerTLS, false, identified) {
		m.untrack(raw)
	}
}

// serveAccepted performs the TLS and peer handshakes on an accepted connection, and then serves it.
// raw is the network connection. conn is either raw or a stream that is layered on it. relayed is
// set if conn is the inner stream of a relay's connection. The result reports whether gRPC has
// taken over the connection.
func (m *Mesh) serveAccepted(raw, conn net.Conn, secure *tls.Config, relayed bool, identified func()) (handed bool) {
	if err := raw.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return
	}
	if secure != nil {
		tc := tls.Server(conn, secure)
		if err := tc.HandshakeContext(m.ctx); err != nil {
			if m.ctx.Err() == nil {
				m.log.Warn("peer TLS handshake failed", zap.Stringer("remote", raw.RemoteAddr()), zap.Error(err))
			}
			return
		}
		conn = tc
	}
	var first [magicLen]byte
	n, err := io.ReadAtLeast(conn, first[:], 1)
	for err == nil && n < magicLen && string(first[:n]) == string(helloMagic[:n]) {
		var more int
		more, err = conn.Read(first[n:])
		n += more
	}
	if err != nil {
		return
	}
	if first != helloMagic {
		identified()
		m.bulk.hand(&sniffedConn{Conn: conn, prefix: first[:n], forget: func() { m.untrack(raw) }})
		return true
	}
	h, err := readHello(conn)
	if err != nil {
		m.log.Warn("peer handshake failed", zap.Stringer("remote", raw.RemoteAddr()), zap.Error(err))
		return
	}
	status, reason := m.judge(h)
	if status == statusNotAllowed {
		m.reportUnknown(conn, h)
	}
	if status == statusOK || status == statusBegan {
		if err := m.certified(conn, h.from); err != nil {
			status, reason = statusNotAllowed, err.Error()
		}
	}
	if status != statusOK {
		m.logRefusal(h.from, "incoming", reason, zap.Stringer("remote", raw.RemoteAddr()))
		m.respond(conn, status, reason)
		return
	}
	switch {
	case h.channel == channelProbe:
		m.welcome(conn)
		return
	case h.channel.relays() && relayed:
		m.respond(conn, statusProtocol, "a connection is relayed only once")
		return
	case h.channel == channelRelay:
		identified()
		m.serveRelay(conn)
		return
	case h.channel == channelRelayed:
		return m.serveRelayed(raw, conn, identified)
	}
	identified()
	if err := m.admit(h.from, h.incarnation); err != nil {
		m.logRefusal(h.from, "incoming", err.Error(), zap.Stringer("remote", raw.RemoteAddr()))
		m.respond(conn, statusOutlived, err.Error())
		return
	}
	from := raw.RemoteAddr()
	if relayed {
		from = nil // the remote address belongs to the relay, not to the sending member
	}
	m.serveIncoming(raw, conn, h, from)
	return false
}

// judge validates a peer's handshake request (hello). It returns the status code and the reason to
// send in the reply.
func (m *Mesh) judge(h hello) (status uint8, reason string) {
	switch {
	case h.version < oldestVersion || h.version > protocolVersion:
		return statusVersion, fmt.Sprintf("peer protocol version mismatch: %d to %d here, %d there: upgrade the older of the two members",
			oldestVersion, protocolVersion, h.version)
	case h.cluster != m.cfg.ClusterID:
		return statusCluster, clusterMismatch(m.cfg.ClusterID, h.cluster)
	case h.to != m.cfg.MemberID:
		return statusTarget, fmt.Sprintf("this is member %016x, not %016x (does a peer URL point to the wrong member?)", m.cfg.MemberID, h.to)
	case h.from == m.cfg.MemberID || h.from == 0:
		return statusTarget, fmt.Sprintf("member id %016x is this member's own or zero", h.from)
	case h.channel >= numChannels && h.channel != channelProbe && !h.channel.relays():
		return statusProtocol, fmt.Sprintf("unknown channel %d", h.channel)
	}
	var denied error
	if m.cfg.Allowed != nil {
		denied = m.cfg.Allowed(h.from)
	}
	switch {
	case errors.Is(denied, ErrRemoved) && !m.unrelated(h.origin):
		// This case comes first, so that the members that --force-new-cluster has removed exit.
		return statusRemoved, denied.Error()
	case m.origin().differs(h.origin):
		return m.rejectOrigin(h)
	case denied != nil:
		return statusNotAllowed, denied.Error()
	}
	probe := h.channel == channelProbe
	if probe && m.cfg.Began != nil && m.cfg.Began(h.from) {
		return statusBegan, "the member has taken part in the cluster already"
	}
	if err := version.Check(m.level(), h.level, "this member"); err != nil {
		return statusLevel, err.Error()
	}
	if probe || h.channel.relays() {
		return statusOK, ""
	}
	if m.handlers[h.channel].Load() == nil {
		return statusNotReady, "the member is still starting"
	}
	return statusOK, ""
}

// level returns the cluster compatibility level known to this member.
func (m *Mesh) level() version.Level {
	if m.cfg.Level == nil {
		return version.Level0
	}
	return m.cfg.Level()
}

func clusterMismatch(here, there uint64) string {
	return fmt.Sprintf("cluster ID mismatch: %016x here, %016x there (is --initial-cluster-token / --initial-cluster the same on all members?)",
		here, there)
}

// welcome sends the reply that accepts a peer's handshake, and reports whether that succeeded. The
// reply carries the highest compatibility level that this build supports.
func (m *Mesh) welcome(conn net.Conn) bool {
	return m.cfg.Runs.introduce() == nil && m.respond(conn, statusOK, string(appendLevel(nil, version.Newest)))
}

func (m *Mesh) respond(conn net.Conn, status uint8, reason string) bool {
	_, err := conn.Write(appendReply(nil, reply{version: protocolVersion, status: status, flags: m.flags(), member: m.cfg.MemberID,
		incarnation: m.cfg.Incarnation, reason: reason}))
	return err == nil
}

// serveIncoming delivers the frames of an accepted connection until it ends.
func (m *Mesh) serveIncoming(raw, conn net.Conn, h hello, from net.Addr) {
	r := m.remote(h.from)
	slot := &r.in[h.channel]
	if !slot.take(m.ctx, raw, h) {
		m.respond(conn, statusNotReady, "the previous connection is still being served")
		return
	}
	defer r.incomingEnded()
	defer slot.release()
	m.notifyAccepted(h.from, h.channel)
	if !m.welcome(conn) || m.sharesLineage(h.flags) && m.exchangeAsAcceptor(conn, h.from) != nil {
		return
	}
	m.rememberRun(h.from, h.incarnation)
	if conn.SetDeadline(time.Time{}) != nil {
		return
	}
	m.recordAnnounced(r, h, from)
	m.clearRefusal(h.from)
	err := m.readFrames(conn, h, &r.heard, &r.received, &slot.heard)
	_ = raw.Close()
	if m.ctx.Err() == nil {
		level := zap.InfoLevel
		if errors.Is(err, errFrame) {
			level = zap.ErrorLevel
		}
		m.log.Log(level, "connection from peer ended", zap.String("member", fmt.Sprintf("%016x", h.from)),
			zap.Stringer("channel", h.channel), zap.Error(err))
	}
	m.notifyDown(h.from, h.channel)
}

func (m *Mesh) readFrames(conn net.Conn, h hello, heard *atomic.Int64, counts ...*atomic.Uint64) error {
	handle := *m.handlers[h.channel].Load()
	p := &ponger{conn: conn, timeout: m.cfg.DeadAfter, heard: heard}
	fr := newFrameReader(&watchedReader{conn: conn, limit: m.cfg.DeadAfter, counts: counts, arrived: p.arrived}, MaxFrame)
	for {
		kind, payload, err := fr.next()
		if err != nil {
			return err
		}
		switch kind {
		case frameData:
			handle(h.from, payload)
		case frameLineage:
			if !m.sharesLineage(h.flags) {
				return fmt.Errorf("%w: unexpected lineage table", errFrame)
			}
			if err := m.cfg.Lineage.Merge(h.from, payload); err != nil {
				return err
			}
		case framePing:
			if err := p.pong(int64(binary.BigEndian.Uint64(payload))); err != nil {
				return err
			}
		default:
			return fmt.Errorf("%w: kind %d on the receiving side", errFrame, kind)
		}
	}
}

// ponger responds to a peer's pings. A ping can be delayed behind a lot of data, so ponger also
// sends unsolicited pongs (receipts) while that data arrives. These pongs let the peer distinguish
// a slow link from a broken link.
type ponger struct {
	conn    net.Conn
	timeout time.Duration
	// heard is set to the time of each arrival.
	heard *atomic.Int64
	// last is when the last pong was sent; 0 before the first.
	last int64
	buf  []byte
}

func (p *ponger) pong(payload int64) error {
	p.last = now()
	p.buf = appendPing(p.buf[:0], framePong, payload)
	if err := p.conn.SetWriteDeadline(time.Now().Add(p.timeout)); err != nil {
		return err
	}
	if _, err := p.conn.Write(p.buf); err != nil {
		return fmt.Errorf("responding to a ping: %w", err)
	}
	return nil
}

func (p *ponger) arrived() error {
	at := now()
	p.heard.Store(at)
	if p.last != 0 && at-p.last < int64(p.timeout/4) {
		return nil
	}
	return p.pong(receipt)
}

var errStranger = errors.New("peer: too much from a process that is no member")

// watchedReader is a reader that fails if no data arrives within its time limit, which is longer
// than the sender's ping interval. It extends the read deadline only occasionally, because setting
// a deadline costs about as much as reading a small frame.
type watchedReader struct {
	conn  net.Conn
	limit time.Duration
	set   int64
	// counts are the counters to which the received bytes are added.
	counts []*atomic.Uint64
	// arrived is called after each successful read.
	arrived func() error
}

func (w *watchedReader) Read(b []byte) (int, error) {
	if t := now(); w.set == 0 || t-w.set > int64(w.limit/4) {
		w.set = t
		if err := w.conn.SetReadDeadline(time.Now().Add(w.limit + w.limit/4)); err != nil {
			return 0, err
		}
	}
	n, err := w.conn.Read(b)
	for _, c := range w.counts {
		c.Add(uint64(n))
	}
	if err == nil {
		err = w.arrived()
	}
	return n, err
}

// sniffedConn is a gRPC connection. It replays the bytes that were read to detect the protocol. It
// also limits how much a non-member can send, because gRPC buffers a message before it is checked.
type sniffedConn struct {
	net.Conn
	prefix []byte
	once   sync.Once
	forget func()
	// member is the ID of the last member whose gRPC call was accepted on this connection, or 0 if
	// there is none.
	member atomic.Uint64
	// The field read counts the bytes received before the first gRPC call of a cluster member was
	// accepted on this connection. Only the Read method uses it.
	read int
}

func (c *sniffedConn) Read(b []byte) (int, error) {
	if len(c.prefix) > 0 {
		n := copy(b, c.prefix)
		c.prefix = c.prefix[n:]
		return n, nil
	}
	n, err := c.Conn.Read(b)
	if c.member.Load() == 0 {
		if c.read += n; c.read > maxStrangerBytes {
			return 0, errStranger
		}
	}
	return n, err
}

func (c *sniffedConn) Close() error {
	err := c.Conn.Close()
	c.once.Do(c.forget)
	return err
}
