package multiraft

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// copyCheckInterval is how often holds and partial copies are checked.
const copyCheckInterval = 500 * time.Millisecond

// copier sends and receives the replica copies of a host. See "Replica copies" in the package
// documentation.
type copier struct {
	kvdpb.UnimplementedCopiesServer
	h        *Host
	tracker  transfer.Tracker
	receiver *transfer.Receiver
	limiter  *transfer.Limiter
	packer   transfer.Packer
	// holding is the number of holds, over all replicas.
	holding atomic.Int32
	// backingOff is the number of failed copies that wait before Raft may try again.
	backingOff atomic.Int32
	// spooled is the size of the streams that are being received.
	spooled atomic.Int64
	// readAt maps a member's ID to the time.Time of its last request for a piece.
	readAt sync.Map
}

func newCopier(h *Host) *copier {
	c := &copier{h: h, limiter: transfer.NewLimiter(h.cfg.CopyRate)}
	c.receiver = transfer.NewReceiver(&c.tracker, c.dataDisk, h.cfg.CopyRate)
	c.receiver.Congested = h.DiskCongested
	return c
}

// Copies returns the progress of the replica copies that this host receives, and its byte counters.
func (h *Host) Copies() *transfer.Tracker { return &h.copier.tracker }

// SnapshotAdvancedAt returns when a snapshot that this host receives for a shard last made
// progress; the zero time if there has been none recently.
func (h *Host) SnapshotAdvancedAt(shard uint64) time.Time { return h.Copies().AdvancedAt(shard) }

func (c *copier) dataDisk() transfer.Disk {
	if disks := c.h.cfg.Disks(); len(disks) > 0 {
		return disks[0]
	}
	return transfer.Disk{Free: math.MaxInt64}
}

// heard passes incoming Raft messages to the holds.
func (c *copier) heard(all []raftpb.Message, now time.Time) {
	if c.holding.Load() == 0 {
		return
	}
	for i := range all {
		if r := c.h.replica(all[i].ShardID); r != nil && r.id == all[i].To {
			r.holds.heard(&all[i], now)
		}
	}
}

// run ends holds and needless copies, and deletes abandoned partial copies, until the host closes.
func (c *copier) run() {
	for timeutil.Sleep(c.h.ctx, copyCheckInterval) {
		now, disks := time.Now(), sync.OnceValue(c.h.cfg.Disks)
		for _, p := range c.tracker.Incoming() {
			if r := c.h.replica(p.Group); r != nil && c.tracker.CaughtUp(p.Group, r.batchEnd.index.Load()) {
				r.inbox.keepFor(0) // no attempt will resume, and the files would block an erasure
			}
		}
		for _, v := range c.h.replicas.Range {
			r := v.(*replica)
			if r.holds.count.Load() > 0 {
				c.checkHolds(r, now, disks())
			}
			if until := r.inbox.keepUntil.Load(); until != nil && r.ready.Load() {
				if now.After(*until) || len(disks()) > 0 && disks()[0].Spare() < 0 {
					r.discardIdleCopies()
				}
			}
		}
	}
}

func (c *copier) checkHolds(r *replica, now time.Time, disks []transfer.Disk) {
	r.holds.each(func(o *hold) error {
		if !r.leading.Load() {
			return ErrNotLeader
		}
		// A copy may be waiting for a shared file, which the receiver fetches for another shard.
		if at, ok := c.readAt.Load(o.member); ok && o.source != nil && at.(time.Time).After(o.heardAt) {
			o.heardAt = at.(time.Time)
		}
		err := o.check(now, r.applied.Load(), disks)
		if err != nil && !errors.Is(err, errCaughtUp) {
			c.h.log.Warn("no longer keeping the raft log for a replica copy",
				zap.Uint64("shard", r.shard), zap.Uint64("replica", o.replica), zap.Error(err))
		}
		return err
	})
}

const (
	referenceHeader = "kvd-replica-copy-1\n"
	// referenceBytes makes a snapshot with a reference larger than emptySnapshotBytes.
	referenceBytes = len(referenceHeader) + 16
	// stateOffset is where the state machine's bytes begin in a snapshot: after Dragonboat's header
	// and an empty list of sessions.
	stateOffset = 1024 + 16
	// smallSnapshotChunks is the number of chunks in a snapshot of up to 2 MiB: the data, the
	// trailer and an end mark.
	smallSnapshotChunks = 3
)

// reference names a checkpoint: by a random ID on the sender, and by its applied index on the
// receiver.
type reference struct{ id, index uint64 }

func (r reference) encode() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte(referenceHeader), r.id), r.index)
}

// decodeReference reads the reference at the start of b, if there is one.
func decodeReference(b []byte) (_ reference, ok bool) {
	rest, ok := bytes.CutPrefix(b, []byte(referenceHeader))
	if !ok || len(b) < referenceBytes {
		return reference{}, false
	}
	return reference{binary.BigEndian.Uint64(rest), binary.BigEndian.Uint64(rest[8:])}, true
}

func referenceIn(c *raftpb.Chunk) (_ reference, ok bool) {
	if c.ChunkId != 0 || len(c.Data) < stateOffset {
		return reference{}, false
	}
	return decodeReference(c.Data[stateOffset:])
}
