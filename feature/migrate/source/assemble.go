package source

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cespare/xxhash/v2"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// assembler reassembles whole revisions from watch responses, across streams that may break at any
// point.
//
// A fragmented response may end in the middle of a revision, while any other response ends with a
// complete revision. The assembler therefore buffers the last revision of a fragment. If a revision
// exceeds the buffer limit, its events so far are delivered as a partial revision. The latest event
// is always kept back, so that the final part, which has Ends set, is never empty.
//
// If a stream breaks within a partly delivered revision, the next stream repeats that revision from
// its start. The assembler skips as many events as it has delivered, and verifies them by a hash of
// their keys. This works because every member sends a revision's events in transaction order.
type assembler struct {
	// reached is the last revision that was delivered completely.
	reached int64
	// limit is how many bytes of one revision are buffered before the revision is delivered in
	// pieces.
	limit int
	// held buffers the events of a revision that may be incomplete.
	held      []*mvccpb.Event
	heldBytes int
	// parts describes a large revision that has been only partly delivered to the caller. It holds
	// the revision number, and the count and hash of the events delivered so far.
	parts struct {
		revision int64
		events   int
		hash     uint64
	}
	// again holds the count and hash of the duplicate events that the source has resent after a
	// reconnect. They must match the count and hash of the events already delivered (a.parts). That
	// proves that the same events arrived in the same order.
	again struct {
		events int
		hash   uint64
	}
}

// errOrder means that a new stream repeated a revision's events in a different order.
var errOrder = errors.New("after the stream was interrupted, the events of a large revision arrived in a different order: " +
	"the copy must restart after the last complete revision")

// resume resets the assembler for a new watch stream, which starts at the revision after a.reached.
func (a *assembler) resume() {
	a.held, a.heldBytes = nil, 0
	a.again.events, a.again.hash = 0, 0
}

// take converts a watch response to a batch of changes. It returns nil if the response has events
// but none can be delivered yet.
//
// The parameter "exact" is true if the source never sends a requested progress notification ahead
// of earlier events. If it is false, such notifications are unreliable and do not advance the last
// delivered revision.
func (a *assembler) take(resp *etcdserverpb.WatchResponse, exact bool) (*Batch, error) {
	if resp.CompactRevision > 0 {
		return nil, Final(&CompactedError{Needed: a.reached + 1, Compacted: resp.CompactRevision})
	}
	if resp.Canceled {
		return nil, ended(resp.CancelReason)
	}
	batch := &Batch{Reached: a.reached, Current: resp.Header.GetRevision()}
	if resp.Created {
		batch.Connected = true
		return batch, nil
	}
	for _, event := range resp.Events {
		if err := a.add(batch, event); err != nil {
			return nil, err
		}
	}
	switch {
	case !resp.Fragment && len(a.held) > 0:
		a.end(batch)
	case len(resp.Events) == 0 && len(a.held) == 0 && a.parts.revision == 0 && (exact || resp.WatchId >= 0):
		a.reached = max(a.reached, batch.Current)
	}
	batch.Reached = a.reached
	if len(resp.Events) > 0 && len(batch.Revisions) == 0 {
		return nil, nil
	}
	return batch, nil
}

// ended converts the cancel reason of a watch to an error.
func ended(reason string) error {
	err := fmt.Errorf("the source canceled the watch: %s", reason)
	for _, denied := range []error{rpctypes.ErrGRPCPermissionDenied, rpctypes.ErrGRPCUserEmpty} {
		if strings.Contains(reason, rpctypes.ErrorDesc(denied)) {
			return fmt.Errorf("%w: %w", err, rpctypes.Error(denied))
		}
	}
	return err
}

// add buffers an event, unless it was already delivered.
func (a *assembler) add(batch *Batch, event *mvccpb.Event) error {
	revision := event.Kv.ModRevision
	if len(a.held) > 0 && a.held[0].Kv.ModRevision != revision {
		a.end(batch)
	}
	if revision <= a.reached {
		return nil // a member may send more than it was asked for
	}
	if a.parts.revision != 0 && a.again.events < a.parts.events {
		if revision != a.parts.revision {
			return Final(errOrder)
		}
		a.again.events++
		a.again.hash = chain(a.again.hash, event)
		if a.again.events == a.parts.events && a.again.hash != a.parts.hash {
			return Final(errOrder)
		}
		return nil
	}
	if size := proto.Size(event); a.heldBytes+size > a.limit && len(a.held) > 0 {
		a.part(batch)
		a.heldBytes = size
	} else {
		a.heldBytes += size
	}
	a.held = append(a.held, event)
	return nil
}

// part moves the buffered events of an incomplete revision to the batch.
func (a *assembler) part(batch *Batch) {
	revision := a.held[0].Kv.ModRevision
	batch.Revisions = append(batch.Revisions, Revision{Number: revision, Events: a.held, Begins: a.parts.revision == 0})
	a.parts.revision = revision
	a.parts.events += len(a.held)
	for _, event := range a.held {
		a.parts.hash = chain(a.parts.hash, event)
	}
	a.again.events, a.again.hash = a.parts.events, a.parts.hash
	a.held, a.heldBytes = nil, 0
}

// end moves the buffered events to the batch, and marks their revision as complete.
func (a *assembler) end(batch *Batch) {
	a.reached = a.held[0].Kv.ModRevision
	batch.Revisions = append(batch.Revisions, Revision{Number: a.reached, Events: a.held, Begins: a.parts.revision == 0, Ends: true})
	a.held, a.heldBytes = nil, 0
	a.parts.revision, a.parts.events, a.parts.hash = 0, 0, 0
	a.again.events, a.again.hash = 0, 0
}

// chain extends a running hash of event keys with the key of event. The result depends on the order
// of the keys.
func chain(hash uint64, event *mvccpb.Event) uint64 {
	return hash*0x9e3779b97f4a7c15 + xxhash.Sum64(event.Kv.Key)
}
