package eval

import (
	"fmt"
	"math"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Past is one revision of the source cluster that a standby follows, converted to effects on the
// standby's store.
type Past struct {
	Revision int64
	Effects  []mvcc.Effect
	// Subs holds the sub-revision of each effect.
	Subs []int64
}

// HistoryError means that an event from a standby's source does not match the local state. An
// earlier event is missing or different, or the event is malformed.
type HistoryError struct {
	Revision int64
	Key      []byte
	Why      string
}

func (e *HistoryError) Error() string {
	return fmt.Sprintf("revision %d of the source conflicts with the standby's data: key %q %s",
		e.Revision, e.Key[:min(len(e.Key), 256)], e.Why)
}

// GRPCStatus returns the status for the client.
func (e *HistoryError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, "kvd: "+e.Error())
}

// History converts the ordered events of a standby's source cluster into effects on the newest
// state of r.
//
// The argument exact is the revision after which the events are complete. Up to that revision,
// compaction in the source may have removed events. History checks that each later event is
// consistent with the state before it, which also verifies the standby's data.
func History(r Reader, events []*kvdpb.HistoryEvent, exact int64) ([]Past, error) {
	h := pastRun{reader: r, exact: exact, heads: make(map[string]pastHead, len(events))}
	for _, e := range events {
		if err := h.add(e); err != nil {
			return nil, err
		}
	}
	return h.past, nil
}

// pastRun is the state of one call of History.
type pastRun struct {
	reader Reader
	exact  int64
	past   []Past
	// heads has the newest version of each key that the events have changed.
	heads map[string]pastHead
}

// pastHead is the newest version of a key.
type pastHead struct {
	mvcc.Head
	// put, sub and value are the revision, sub-revision and value of the key's last put.
	put, sub int64
	value    []byte
}

func (h *pastRun) add(e *kvdpb.HistoryEvent) error {
	fault := func(why string, args ...any) error {
		return &HistoryError{Revision: e.GetRevision(), Key: e.GetKey(), Why: fmt.Sprintf(why, args...)}
	}
	n := len(h.past)
	if n == 0 || h.past[n-1].Revision != e.GetRevision() {
		if e.GetRevision() < 1 || e.Revision > math.MaxInt64/4 || (n > 0 && e.Revision < h.past[n-1].Revision) {
			return fault("comes out of order")
		}
		h.past = append(h.past, Past{Revision: e.Revision})
		n++
	}
	p := &h.past[n-1]
	if e.Sub < 0 || (len(p.Subs) > 0 && e.Sub <= p.Subs[len(p.Subs)-1]) {
		return fault("comes out of order within the revision")
	}
	if len(e.Key) == 0 {
		return fault("is empty")
	}
	key := keyspace.User(e.Key)
	before, err := h.head(key)
	if err != nil {
		return err
	}
	whole := e.Revision > h.exact
	effect := mvcc.Effect{Key: key}
	after := pastHead{put: before.put}
	if e.Deleted {
		if !before.Exists && whole {
			return fault("is deleted and was not there")
		}
		effect.Tombstone, effect.Gap, effect.Detach = true, !before.Exists, before.Lease
		if before.Exists && before.put == e.Revision {
			effect.Ended = &mvcc.Put{Sub: before.sub, Value: before.value, Create: before.Create, Version: before.Version, Lease: before.Lease}
		}
	} else {
		switch {
		case e.Create < 1 || e.Create > e.Revision || e.Version < 1 || e.Version > e.Revision:
			return fault("is version %d, created at %d", e.Version, e.Create)
		case before.put == e.Revision:
			return fault("is put twice")
		case !whole:
		case before.Exists && (e.Version != before.Version+1 || e.Create != before.Create):
			return fault("is version %d, created at %d, after version %d, created at %d", e.Version, e.Create, before.Version, before.Create)
		case !before.Exists && (e.Version != 1 || e.Create != e.Revision):
			return fault("is version %d, created at %d, and was not there", e.Version, e.Create)
		}
		effect.Value, effect.Create, effect.Version, effect.Lease = e.Value, e.Create, e.Version, e.Lease
		effect.Gap = before.Exists != (e.Version > 1)
		effect.Detach = detached(before.Lease, e.Lease)
		after = pastHead{put: e.Revision, sub: e.Sub, value: e.Value,
			Head: mvcc.Head{Create: e.Create, Mod: e.Revision, Version: e.Version, Lease: e.Lease, Exists: true}}
	}
	h.heads[string(key)] = after
	p.Effects, p.Subs = append(p.Effects, effect), append(p.Subs, e.Sub)
	return nil
}

func (h *pastRun) head(key []byte) (pastHead, error) {
	if known, ok := h.heads[string(key)]; ok {
		return known, nil
	}
	head, err := h.reader.Head(key)
	return pastHead{Head: head}, err
}
