package placement

// announcedClaim is a committed claim of the placement group that this member may not have applied.
type announcedClaim struct{ member, epoch uint64 }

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
		if n.announced.CompareAndSwap(known, &announcedClaim{member, epoch}) {
			n.sequencing.client.Kick()
			return
		}
	}
}
