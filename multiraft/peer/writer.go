package peer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"time"

	"go.uber.org/zap"
)

// serve writes to an established connection until it is lost, and returns why.
func (o *outgoing) serve(conn net.Conn, at route) error {
	defer o.m.untrack(conn)
	o.progress.Store(now())
	o.mu.Lock()
	o.mu.conn, o.mu.route, o.mu.dialFailed = conn, at, false
	o.mu.sharesLineage, o.mu.lineageSent = o.dialedLineage, 0
	o.mu.pending = o.mu.pending[:0]
	o.mu.frames = 0
	o.mu.idle = true
	o.mu.since = time.Now()
	o.mu.err = nil
	close(o.mu.up)
	o.mu.Unlock()
	o.m.log.Debug("connected to peer", zap.String("member", fmt.Sprintf("%016x", o.r.id)), zap.Stringer("channel", o.ch))

	o.r.routesChanged()
	if at.via != 0 {
		defer o.awaitDirect(at.via)()
	}

	lost := make(chan error, 1)
	o.m.wg.Go(func() {
		err := o.readPongs(conn)
		_ = conn.Close()
		lost <- err
	})
	err := o.write(conn, lost)
	_ = conn.Close()

	o.mu.Lock()
	if o.mu.err != nil {
		err = o.mu.err
	}
	o.mu.conn, o.mu.route = nil, route{}
	o.mu.pending = nil
	o.mu.frames = 0
	o.mu.since = time.Now()
	o.mu.failed, o.mu.err = true, err
	o.mu.up = make(chan struct{})
	o.mu.drained.Broadcast()
	o.mu.Unlock()
	o.r.routesChanged()
	if o.m.ctx.Err() == nil {
		o.m.log.Info("connection to peer lost", zap.String("member", fmt.Sprintf("%016x", o.r.id)),
			zap.Stringer("channel", o.ch), zap.Error(err))
	}
	o.m.notifyDown(o.r.id, o.ch)
	return err
}

// maxPingInterval is the longest interval between pings. It must be well below rivalWait. A peer
// that hears nothing from this process for rivalWait considers it dead, and lets another process
// connect with the same member ID.
const maxPingInterval = rivalWait / 2

// pingEvery returns the ping interval. Pings only detect stalled connections, so a few pings within
// the timeout c.DeadAfter are enough. Frequent pings would be costly: each ping wakes both
// processes twice, and those wakeups are most of the work of an idle member.
func (c *Config) pingEvery() time.Duration {
	return min(max(c.Heartbeat, c.DeadAfter/6), maxPingInterval)
}

// untilPing returns the time until the next multiple of the ping interval. All connections ping at
// these times, so they share one wakeup however many members there are.
func (c *Config) untilPing(now time.Time) time.Duration {
	every := c.pingEvery()
	return now.Truncate(every).Add(every).Sub(now)
}

// write sends the pending frames and pings until the connection ends.
func (o *outgoing) write(conn net.Conn, lost <-chan error) error {
	ping := time.NewTimer(o.m.cfg.untilPing(time.Now()))
	defer ping.Stop()
	var buf []byte
	buf = appendPing(buf, framePing, now())
	if err := o.flush(conn, buf); err != nil {
		return err
	}
	for {
		pinging := false
		select {
		case <-o.wake:
		case <-ping.C:
			pinging = true
			ping.Reset(o.m.cfg.untilPing(time.Now()))
			if o.ch == ChannelRequest && o.r.kept.Load() {
				o.m.connectBulk(o.r)
			}
		case err := <-lost:
			return err
		case <-o.m.ctx.Done():
			return ErrClosed
		}
		for {
			// Yield so that other senders can queue their frames for the same write. The writer
			// wakes up as soon as the first frame is queued, and an extra write call costs more
			// than an extra frame.
			runtime.Gosched()
			o.mu.Lock()
			buf, o.mu.pending = o.mu.pending, buf[:0]
			waiting := o.mu.frames
			o.mu.frames = 0
			o.mu.idle = waiting == 0
			if waiting > 0 {
				o.mu.drained.Broadcast()
			}
			o.mu.Unlock()
			if pinging {
				buf = appendPing(buf, framePing, now())
				pinging = false
			}
			if len(buf) == 0 {
				break
			}
			if err := o.flush(conn, buf); err != nil {
				return err
			}
			if cap(buf) > keepBuffer {
				buf = nil
			}
		}
	}
}

func (o *outgoing) flush(conn net.Conn, b []byte) error {
	for len(b) > 0 {
		n := min(len(b), writeChunk)
		if _, err := conn.Write(b[:n]); err != nil {
			return fmt.Errorf("writing: %w", err)
		}
		o.r.sent.Add(uint64(n))
		b = b[n:]
	}
	return nil
}

// readPongs is the connection's watchdog. It returns when the connection closes or has made no
// progress for DeadAfter.
func (o *outgoing) readPongs(conn net.Conn) error {
	fr := newFrameReader(conn, pingPayload)
	for {
		limit := o.m.cfg.DeadAfter - time.Duration(now()-o.progress.Load())
		if limit <= 0 {
			return fmt.Errorf("no answer for %v", o.m.cfg.DeadAfter)
		}
		if err := conn.SetReadDeadline(time.Now().Add(limit)); err != nil {
			return err
		}
		kind, payload, err := fr.next()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			continue
		}
		if err != nil {
			return fmt.Errorf("reading: %w", err)
		}
		if kind != framePong {
			return fmt.Errorf("%w: kind %d on the sending side", errFrame, kind)
		}
		at := now()
		o.progress.Store(at)
		o.r.heard.Store(at)
		sent := int64(binary.BigEndian.Uint64(payload))
		if rtt := at - sent; sent != receipt && rtt >= 0 {
			o.r.rtts.Observe(time.Duration(rtt))
			if old := o.r.rtt.Load(); old > 0 {
				rtt = old + (rtt-old)/8
			}
			o.r.rtt.Store(max(rtt, 1))
		}
	}
}
