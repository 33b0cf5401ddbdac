package history

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// Log holds every event of a run by revision, and the state after each revision. It is built from
// watches of the whole key space.
type Log struct {
	// First is the revision of the first possible write. The store is empty before it.
	First int64
	// Revisions lists the revisions that have events, in ascending order.
	Revisions []int64

	events map[int64][]*mvccpb.Event // each sorted by key
	states []*State                  // states[i] is the state after Revisions[i]
	empty  *State
}

// NewLog merges the events of the given watches, which must watch the whole key space from the
// first write on. One watch may fill another's gaps, but NewLog fails if two disagree about a
// revision.
func NewLog(watches []*Watch) (*Log, error) {
	l := &Log{First: 2, events: map[int64][]*mvccpb.Event{}, empty: newState()}
	for _, w := range watches {
		mine := map[int64][]*mvccpb.Event{}
		for _, r := range w.Responses {
			for _, ev := range r.Events {
				// Drop the previous value, because only some watches request it.
				mine[ev.Kv.ModRevision] = append(mine[ev.Kv.ModRevision], &mvccpb.Event{Type: ev.Type, Kv: ev.Kv})
			}
		}
		for rev, events := range mine {
			slices.SortFunc(events, byKey)
			if seen, ok := l.events[rev]; !ok {
				l.events[rev] = events
			} else if !sameEvents(seen, events) {
				return nil, fmt.Errorf("revision %d: %s saw %s, another watch saw %s", rev, w, describeEvents(events), describeEvents(seen))
			}
		}
	}
	for rev := range l.events {
		l.Revisions = append(l.Revisions, rev)
	}
	slices.Sort(l.Revisions)
	state := l.empty
	for _, rev := range l.Revisions {
		if rev < l.First {
			return nil, fmt.Errorf("an event of revision %d: the first write of a store has revision %d", rev, l.First)
		}
		state = state.after(rev, l.events[rev])
		l.states = append(l.states, state)
	}
	return l, nil
}

// Last returns the last revision that has events, or First-1 if there is none.
func (l *Log) Last() int64 {
	if len(l.Revisions) == 0 {
		return l.First - 1
	}
	return l.Revisions[len(l.Revisions)-1]
}

// At returns the state at a revision.
func (l *Log) At(rev int64) *State {
	i, ok := slices.BinarySearch(l.Revisions, rev)
	if ok {
		i++
	}
	if i == 0 {
		return l.empty
	}
	return l.states[i-1]
}

// Events returns the events of one revision, sorted by key.
func (l *Log) Events(rev int64) []*mvccpb.Event { return l.events[rev] }

// Next returns the first revision at or after rev that has events, or false if there is none.
func (l *Log) Next(rev int64) (int64, bool) {
	i, _ := slices.BinarySearch(l.Revisions, rev)
	if i == len(l.Revisions) {
		return 0, false
	}
	return l.Revisions[i], true
}

func byKey(a, b *mvccpb.Event) int {
	return cmp.Or(bytes.Compare(a.Kv.Key, b.Kv.Key), cmp.Compare(a.Kv.Version, b.Kv.Version))
}

func sameEvents(a, b []*mvccpb.Event) bool {
	return slices.EqualFunc(a, b, func(x, y *mvccpb.Event) bool { return x.Type == y.Type && proto.Equal(x.Kv, y.Kv) })
}

func describeEvents(events []*mvccpb.Event) string {
	var b bytes.Buffer
	for i, e := range events {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%s %s=%q mod %d create %d version %d", e.Type, e.Kv.Key, e.Kv.Value, e.Kv.ModRevision, e.Kv.CreateRevision, e.Kv.Version)
	}
	if b.Len() == 0 {
		return "nothing"
	}
	return b.String()
}
