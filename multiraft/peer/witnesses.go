package peer

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/disk/lineage"
)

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
