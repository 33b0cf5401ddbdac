package lineage

import "fmt"

// Conflict reports that two members disagree about a log, because it has gone back in time.
type Conflict struct {
	// Member owns the log. It may be a third member.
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

// conflictLocked compares a peer's histories with the table. It returns nil if they agree.
//
// The side that follows the restored log stops, so that the newest data survives. Once a quorum
// has continued from the restored log, clients depend on it, and the other side stops instead. A
// peer that is still starting never stops a member that serves.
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
				// This process itself has gone back in time, in a virtual machine that was restored
				// with its memory.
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
		// Two copies of a stopped member branch at the same position. The running copy is the later
		// one.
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
