package lineage

import "fmt"

// Conflict reports that two members disagree about the history of a Raft log, because the log has
// been rolled back, for example by restoring a volume snapshot.
type Conflict struct {
	// Member is the member whose log was rolled back. It may be neither of the two members that
	// compared their tables.
	Member uint64
	// Stop is set if the local member must exit.
	Stop bool
	// Superseded is set if a quorum has continued from the restored log without the local member.
	Superseded bool
}

func (c *Conflict) Error() string {
	text := fmt.Sprintf("member %x was restored from a volume snapshot or copy that lacks its later writes", c.Member)
	if c.Superseded {
		text += ", and the cluster has continued without those writes"
	}
	return text
}

// conflictLocked compares the log histories that a peer has sent with the local table. It returns
// nil if they agree. Otherwise some member's log was restored from an older copy, and the result
// says whether the local member must stop.
//
// Normally, the member whose table matches the restored log stops, so that the newest data
// survives. But once a quorum has continued from the restored log, clients depend on that log. The
// member with the newer data then stops instead. A peer that is still starting never makes a
// serving member stop.
func (t *Table) conflictLocked(peer uint64, theirs []history) *Conflict {
	var weWentBack, theyWentBack, weContinued, theyContinued, peerJoined bool
	var found *Conflict
	for i := range theirs {
		h := &theirs[i]
		peerJoined = peerJoined || h.member == peer && h.last().joined
		known := t.findLocked(h.member)
		if known == nil {
			continue
		}
		if known.last().id == h.last().id {
			if h.member == t.self && h.synced > known.synced {
				// The peer knows of writes by this process that this process has no record of. So
				// the process itself has been rolled back: its virtual machine was restored
				// together with its memory.
				return &Conflict{Member: t.self, Stop: true}
			}
			continue
		}
		our, their := known.branchFrom(h), h.branchFrom(&known.history)
		if our.start == noBranch && their.start == noBranch {
			continue
		}
		if found == nil || h.member == t.self {
			found = &Conflict{Member: h.member}
		}
		// Both histories diverge at the same log position if the disk of a stopped member was
		// copied, and both the original and the copy have run. In such a tie, the process that is
		// running now must be the one that started later. Its log therefore counts as the one that
		// was rolled back.
		tie := our.start == their.start
		if our.start < their.start || tie && h.member != peer {
			weWentBack, weContinued = true, weContinued || our.joined
		}
		if their.start < our.start || tie && h.member != t.self {
			theyWentBack, theyContinued = true, theyContinued || their.joined
		}
	}
	if found == nil {
		return nil
	}
	found.Superseded = theyContinued && !weContinued
	own := t.findLocked(t.self)
	if serving := own != nil && own.last().joined; peerJoined || !serving {
		found.Stop = found.Superseded || weWentBack && !weContinued && !theyWentBack
	}
	return found
}
