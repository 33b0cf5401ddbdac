package peer

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/lineage"
)

// This file exchanges lineage tables, which detect Raft logs that were rolled back (see package
// lineage). If both handshakes of a data channel have flagLineage, the acceptor sends its table as
// one frame after its reply, and the dialer responds with its own. Both sides compare the tables
// before they use the connection. Afterward, the dialer sends the changes of its table ahead of its
// data frames. A conflict in those changes closes the connection, and the next handshake decides
// which member stops.

// Lineage returns Config.Lineage.
func (m *Mesh) Lineage() *lineage.Table { return m.cfg.Lineage }

// flags returns the flags of this member's handshakes.
func (m *Mesh) flags() uint8 {
	if m.cfg.Lineage == nil {
		return 0
	}
	return flagLineage
}

// sharesLineage reports whether both this member and a peer with the given handshake flags have a
// [lineage.Table] to exchange.
func (m *Mesh) sharesLineage(flags uint8) bool { return m.flags()&flags&flagLineage != 0 }

// appendLineage appends to dst a frame with the changes of the [lineage.Table], which detects
// rolled-back Raft logs. The frame has all changes since the given version. appendLineage also
// returns the table's current version.
func (m *Mesh) appendLineage(dst []byte, after uint64) (_ []byte, version uint64) {
	at := len(dst)
	dst, version = m.cfg.Lineage.AppendChanges(append(dst, make([]byte, frameHeader)...), after)
	putFrameHeader(dst[at:], frameLineage, dst[at+frameHeader:])
	return dst, version
}

// queueLineageLocked queues a frame with the changes of the [lineage.Table] that have not been sent
// on this connection yet.
func (o *outgoing) queueLineageLocked() {
	if o.mu.sharesLineage && o.m.cfg.Lineage.Version() != o.mu.lineageSent {
		o.mu.pending, o.mu.lineageSent = o.m.appendLineage(o.mu.pending, o.mu.lineageSent)
	}
}

func (m *Mesh) writeLineage(conn net.Conn) error {
	frame, _ := m.appendLineage(nil, 0)
	_, err := conn.Write(frame)
	return err
}

// readLineage reads one frame that holds a peer's encoded [lineage.Table]. It reads no byte beyond
// that frame.
func readLineage(conn net.Conn) ([]byte, error) {
	var got, want [frameHeader]byte
	if _, err := io.ReadFull(conn, got[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(got[:]) & lengthMask
	if size > lineage.MaxBytes {
		return nil, fmt.Errorf("%w: %d bytes", errFrame, size)
	}
	table := make([]byte, size)
	if _, err := io.ReadFull(conn, table); err != nil {
		return nil, err
	}
	putFrameHeader(want[:], frameLineage, table)
	if got != want {
		return nil, fmt.Errorf("%w: wrong kind or checksum", errFrame)
	}
	return table, nil
}

// exchangeAsDialer reads the peer's [lineage.Table], sends the local table, and compares the two to
// detect a rolled-back Raft log. The dialing side calls it after the handshake.
func (m *Mesh) exchangeAsDialer(ctx context.Context, conn net.Conn, member uint64) error {
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	theirs, err := readLineage(conn)
	if err == nil {
		err = m.writeLineage(conn)
	}
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return fmt.Errorf("exchanging lineage tables: %w", err)
	}
	return m.compareLineage(member, theirs)
}

// exchangeAsAcceptor sends the local [lineage.Table], reads the peer's table, and compares the two
// to detect a rolled-back Raft log. The accepting side calls it after the handshake.
func (m *Mesh) exchangeAsAcceptor(conn net.Conn, member uint64) error {
	if err := errors.Join(conn.SetDeadline(time.Now().Add(handshakeTimeout)), m.writeLineage(conn)); err != nil {
		return err
	}
	theirs, err := readLineage(conn)
	if err != nil {
		return err
	}
	return m.compareLineage(member, theirs)
}

// compareLineage merges a peer's whole [lineage.Table] into the local table. If the tables prove
// that a Raft log was rolled back, it returns the conflict, and stops this member if the conflict
// requires that.
func (m *Mesh) compareLineage(member uint64, theirs []byte) error {
	err := m.consultWitnesses(member, theirs)
	if err == nil {
		err = m.cfg.Lineage.Merge(member, theirs)
	}
	conflict, ok := errors.AsType[*lineage.Conflict](err)
	switch {
	case ok && conflict.Stop:
		m.stopOutlived(conflict.Error(), conflict)
	case ok:
		m.logRefusal(member, "both", conflict.Error(), zap.String("see", "docs/recovery.md#restore-from-volume-snapshots"))
	}
	return err
}

const (
	// witnessTimeout limits how long the handshake with a restarted member waits for third members,
	// which could prove that its Raft log was rolled back.
	witnessTimeout = 500 * time.Millisecond
	witnessPoll    = 5 * time.Millisecond
)

// consultWitnesses checks whether a peer's Raft log was rolled back. It compares the peer's
// [lineage.Table] with the tables of third members (witnesses), and returns a conflict if one of
// those tables proves a rollback. See lineage.Table.Witnesses.
//
// It first waits, for at most witnessTimeout, until each witness is connected, has sent its table,
// or could not be dialed. It also uses tables that have been received but not merged yet, so that
// members that start together do not wait for each other.
func (m *Mesh) consultWitnesses(member uint64, theirs []byte) error {
	offered := &m.remote(member).offered
	offered.Store(&theirs)
	time.AfterFunc(handshakeTimeout, func() { offered.CompareAndSwap(&theirs, nil) })

	witnesses := m.cfg.Lineage.Witnesses(member, theirs)
	failures := make(map[uint64]uint64, len(witnesses))
	for _, id := range witnesses {
		r := m.remote(id)
		failures[id] = r.failures.Load()
		if _, err := r.out[ChannelRaft].connected(); err != nil {
			r.out[ChannelRaft].kickDial()
		}
	}
	silent := func(id uint64) bool {
		r := m.remote(id)
		return !r.out[ChannelRaft].link().up && r.offered.Load() == nil && r.failures.Load() == failures[id]
	}
	for began := time.Now(); slices.ContainsFunc(witnesses, silent) && time.Since(began) < witnessTimeout; {
		if !timeutil.Sleep(m.ctx, witnessPoll) {
			break
		}
	}
	for _, id := range witnesses {
		if table := m.remote(id).offered.Load(); table != nil {
			if conflict := lineage.Refutes(id, *table, member, theirs); conflict != nil {
				return conflict
			}
		}
	}
	return nil
}
