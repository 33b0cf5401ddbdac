package watch

import (
	"cmp"
	"slices"
	"sync"

	"github.com/kvd-io/kvd/shard"
)

// stagedParts lets the hub deliver the events of cross-shard transactions one Raft round trip
// early.
//
// A parallel commit commits a group of cross-shard transactions together. It first writes each
// shard's writes (a part) to that shard's log, and later writes the commit decision. The group is
// committed exactly when all of its parts are in their logs. stagedParts holds the parts that local
// replicas have applied and that have no decision yet, at most one per shard. The hub delivers a
// group's events once it has all parts, without waiting for the decision.
//
// # Rules
//
//  1. Events are delivered early only if all parts are here at the same time. Otherwise, as on a
//     member that lacks one of the replicas, the events arrive with the decisions.
//  2. A part's events are the next events of its shard, so appending them keeps a segment in order.
//     The decision reports them again, and the segment skips them as duplicates, as it does for a
//     replica that lags.
//  3. The store lacks the events until the decision, so segment.have stays below them. The store
//     does have their previous values, unless the group writes a key twice. Such a group announces
//     one part more than it has, so that it is never delivered early. So does a group with a bulk
//     delete, whose keys are known only when the decision is applied.
//  4. A replica withdraws its part before it reports the decision, under the lock that a delivery
//     holds. Events are therefore never delivered early after their decision has reported them.
//  5. The revision tracker learns a group's revisions only if every event reached a segment.
type stagedParts struct {
	sync.Mutex
	byShard map[uint64]stagedPart
}

type stagedPart struct {
	shard  uint64
	group  string
	events func() ([]shard.Event, error)
}

// Staged reports that the local replica of shard id has applied its part of a cross-shard parallel
// commit. A part is the commit's writes to one shard. group identifies the commit, and parts is its
// total number of parts. Once all parts are reported, the hub delivers their events without waiting
// for the commit decision. A call with nil events withdraws the shard's part.
func (h *Hub) Staged(id uint64, group string, parts int, events func() ([]shard.Event, error)) {
	if events != nil && h.interest.Load() == 0 {
		return
	}
	s := &h.staged
	s.Lock()
	defer s.Unlock()
	if events == nil {
		delete(s.byShard, id)
		return
	}
	if s.byShard == nil {
		s.byShard = map[uint64]stagedPart{}
	}
	s.byShard[id] = stagedPart{shard: id, group: group, events: events}
	var here []stagedPart
	if len(s.byShard) < parts {
		return // avoids one scan for each part of a large group
	}
	for _, p := range s.byShard {
		if p.group == group {
			here = append(here, p)
		}
	}
	if len(here) == parts {
		slices.SortFunc(here, func(a, b stagedPart) int { return cmp.Compare(a.shard, b.shard) })
		h.deliverStaged(here)
	}
}

// deliverStaged delivers the events of a cross-shard commit early, before the stores have applied
// them. Each element of parts holds one shard's writes. deliverStaged appends their events to that
// shard's segments.
func (h *Hub) deliverStaged(parts []stagedPart) {
	var revisions []shard.Event
	var appended []*segment
	complete := true
	for _, p := range parts {
		src := h.local(p.shard)
		events, err := p.events()
		if src == nil || err != nil {
			// Skip this part. If the replica cannot decode it, the replica reports that failure
			// when it applies the commit decision.
			complete = false
			continue
		}
		if len(events) > 0 {
			h.saw(events[len(events)-1].Revision)
		}
		taken := 0
		src.mu.Lock()
		for _, seg := range src.mu.segments {
			entries := entriesOf(events, seg.span)
			if len(entries) > 0 && seg.appendStaged(entries, int(h.ringLimit.Load())) {
				taken, appended = taken+len(entries), append(appended, seg)
			}
		}
		src.mu.Unlock()
		complete = complete && taken == len(events)
		for i := range events {
			revisions = append(revisions, shard.Event{Revision: events[i].Revision, Sole: true})
		}
	}
	if complete {
		h.revisions.note(revisions)
	}
	for _, seg := range appended {
		seg.wake()
	}
}
