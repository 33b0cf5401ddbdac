package placement

import (
	"sync"
	"sync/atomic"
	"time"
)

// leaderWatch tracks whether this member is in contact with a leader of the placement group.
//
// The applied state cannot show this, because it still names the last owner after quorum is lost. A
// voting replica learns from raft within an election timeout that there is no leader. Raft never
// tells a non-voting replica, so such a member checks its connection to the owner instead.
type leaderWatch struct {
	*local
	leaderless atomic.Bool
	// checkMu serializes calls to checkLeader.
	checkMu sync.Mutex
	// outage is the most recent period in which this member had no contact with a leader. checkMu
	// guards it.
	outage outage
}

// SequencerMember returns the member that owns the placement group, or zero if there is none or
// this member is not in contact with it.
func (n *Node) SequencerMember() uint64 {
	if n.leader.leaderless.Load() && !n.awaitsAnnouncedClaim() {
		return 0
	}
	member, _ := n.sequencer()
	return member
}

// checkLeader records whether this member is currently in contact with a leader.
func (w *leaderWatch) checkLeader() {
	// The lock keeps an older result from overwriting a newer one.
	w.checkMu.Lock()
	defer w.checkMu.Unlock()
	leader, term := w.cfg.Raft.Leader()
	v := w.View()
	own, me := v.Ownership.Member, v.Member(w.cfg.Member)
	silent := me != nil && !me.Votes && own != 0 && own != w.cfg.Member && !w.cfg.Alive(own)
	w.leaderless.Store(leader == 0 || silent)
	w.outage.observe(!w.leaderless.Load(), term, time.Now())
}

// run calls checkLeader after every change of the cluster state. On a non-voting member it also
// calls checkLeader once per election timeout.
func (w *leaderWatch) run() {
	again := newRetryTimer(w.cfg.Election, w.cfg.Election)
	defer again.stop()
	for {
		changed := w.Changed()
		w.checkLeader()
		var tick <-chan time.Time
		if !w.View().Member(w.cfg.Member).GetVotes() {
			tick = again.after()
		}
		select {
		case <-w.ctx.Done():
			return
		case <-changed:
		case <-tick:
		}
	}
}

// announcedClaim is a committed claim of the placement group that this member may not have applied.
type announcedClaim struct {
	member, epoch uint64
	received      time.Time
}

// announcedElections is the number of election timeouts for which an announcement shows a leader.
const announcedElections = 10

// awaitsAnnouncedClaim reports whether a connected member has recently announced a claim that the
// local replica has not applied. On a slow disk, that replica may not know the new leader either.
func (l *local) awaitsAnnouncedClaim() bool {
	claim := l.announced.Load()
	return claim != nil && claim.epoch > l.View().Ownership.Epoch &&
		time.Since(claim.received) < announcedElections*l.cfg.Election && l.cfg.Alive(claim.member)
}

// SequencerClaimed tells the node that a member's claim of the placement group has been committed
// in the given epoch.
//
// A member whose disk hangs applies no claims. It would keep waiting for the previous sequencer,
// while its transactions block the shards of healthy owners.
func (n *Node) SequencerClaimed(member, epoch uint64) {
	for {
		known := n.announced.Load()
		if _, current := n.sequencer(); epoch <= current {
			return
		}
		if n.announced.CompareAndSwap(known, &announcedClaim{member, epoch, time.Now()}) {
			n.sequencing.client.Kick()
			return
		}
	}
}
