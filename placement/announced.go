package placement

import "time"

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
