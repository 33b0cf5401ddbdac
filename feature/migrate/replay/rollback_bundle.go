package replay

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	// maxSteps and bundleBytes limit the number of revisions and the bytes in a bundle, which is a
	// group of revisions sent to the etcd together. The limits are low because every request for a
	// bundle carries all of its revisions.
	maxSteps    = 16
	bundleBytes = 64 << 10
	// joinedEvents is the maximum number of events that a revision may have to be bundled with
	// other revisions.
	joinedEvents = 16
)

// joins reports whether the revision has few enough events to be bundled with others. maxOps is the
// etcd's limit on operations per transaction.
func (s *step) joins(maxOps int) bool {
	return s.applied == nil && len(s.events) <= min(joinedEvents, maxOps/4)
}

// bundle is a sequence of consecutive kvd revisions (steps) that are encoded in one etcd
// transaction. Each execution of the transaction applies only one revision: its compares select the
// first revision that etcd has not applied yet. The same transaction is therefore sent once per
// revision. These requests can safely be concurrent, reordered or repeated.
type bundle struct {
	steps []*step
	// touches maps each key to the bundle's revisions (steps) that change it, in order. It is nil
	// if the bundle has a single revision.
	touches map[string][]touch
	root    *fork
}

// touch records that a step (one revision of a bundle) changes a key. Steps are numbered from 1.
type touch struct {
	step             int
	deletes, creates bool
}

// fork is a node of the decision tree that determines how many of a bundle's revisions the etcd has
// applied. An inner node has a compare (the field ask) and one child for each outcome. A leaf has
// no compare. It stores the number of applied revisions in the field "has".
type fork struct {
	compare *etcdserverpb.Compare
	yes, no *fork
	has     int
}

// newBundle groups as many of the leading revisions (steps) as possible into one bundle. The
// bundle's transaction must be able to determine, by comparing keys, how many of its revisions etcd
// has applied. That is not always possible. For example, if one revision creates a key and the next
// deletes it, the keys look the same before and after the two revisions.
func newBundle(steps []*step) *bundle {
	b := &bundle{steps: steps}
	if len(steps) > 1 {
		b.touches = map[string][]touch{}
		for i, s := range steps {
			for _, e := range s.events {
				deletes := e.Type == mvccpb.Event_DELETE
				b.touches[string(e.Kv.Key)] = append(b.touches[string(e.Kv.Key)],
					touch{step: i + 1, deletes: deletes, creates: !deletes && e.Kv.CreateRevision == e.Kv.ModRevision})
			}
		}
	}
	good, bad := 1, len(steps)+1
	b.root = b.tell(0, 1)
	for size := len(steps); good+1 < bad; size = (good + bad) / 2 {
		if root := b.tell(0, size); root != nil {
			good, b.root = size, root
		} else {
			bad = size
		}
	}
	b.steps = steps[:good]
	return b
}

// tell builds a decision tree of etcd compares that determines how many of the bundle's revisions
// etcd has applied. The tree assumes that this number is in the range [least, most]. tell returns
// nil if compares cannot distinguish all numbers in that range.
func (b *bundle) tell(least, most int) *fork {
	if least == most {
		return &fork{has: least}
	}
	// Split the range at a revision whose effect on the keys a compare can detect. Try the middle
	// of the range first, to keep the decision tree shallow.
	middle := (least + most + 1) / 2
	for away := 0; away <= most-least; away++ {
		for _, at := range [2]int{middle - away, middle + away} {
			if at <= least || at > most {
				continue
			}
			if ask := b.appliedCompare(least, at, most); ask != nil {
				f := &fork{compare: ask, yes: b.tell(at, most), no: b.tell(least, at-1)}
				if f.yes == nil || f.no == nil {
					return nil
				}
				return f
			}
		}
	}
	return nil
}

// appliedCompare returns an etcd compare that tests whether the etcd has applied b.steps[at-1],
// which is one revision of the bundle. The compare is valid only while the number of applied
// revisions is in the range [least, most]. asks returns nil if there is no such compare.
func (b *bundle) appliedCompare(least, at, most int) *etcdserverpb.Compare {
	s := b.steps[at-1]
	if s.applied != nil {
		return s.applied
	}
	for _, e := range s.events[:min(len(s.events), joinedEvents)] {
		deletes, clear := e.Type == mvccpb.Event_DELETE, true
		for _, t := range b.touches[string(e.Kv.Key)] {
			switch {
			case t.step <= least || t.step == at || t.step > most:
			case t.step > at:
				clear = clear && t.deletes == deletes
			case deletes:
				// To detect a delete, the compare tests that the key is missing. That test is
				// ambiguous if an earlier revision in the bundle deletes or creates the key,
				// because the key is then also missing at an earlier point.
				clear = clear && !t.deletes && !t.creates
			}
		}
		switch {
		case !clear:
		case deletes:
			return absent(e.Kv.Key)
		default:
			return reached(e.Kv.Key, s.number)
		}
	}
	return nil
}

// reached returns a compare that is true if a key was last written at or after a revision.
func reached(key []byte, revision int64) *etcdserverpb.Compare {
	return &etcdserverpb.Compare{
		Key: key, Target: etcdserverpb.Compare_MOD, Result: etcdserverpb.Compare_GREATER,
		TargetUnion: &etcdserverpb.Compare_ModRevision{ModRevision: revision - 1},
	}
}

// absent returns a compare that is true if a key does not exist.
func absent(key []byte) *etcdserverpb.Compare {
	return &etcdserverpb.Compare{
		Key: key, Target: etcdserverpb.Compare_VERSION, Result: etcdserverpb.Compare_EQUAL,
		TargetUnion: &etcdserverpb.Compare_Version{Version: 0},
	}
}

// request returns the etcd transaction that applies the bundle's next unapplied revision. ops holds
// the operations of each revision.
func (b *bundle) request(ops [][]*etcdserverpb.RequestOp) *etcdserverpb.TxnRequest {
	return b.root.request(ops)
}

func (f *fork) request(ops [][]*etcdserverpb.RequestOp) *etcdserverpb.TxnRequest {
	return &etcdserverpb.TxnRequest{Compare: []*etcdserverpb.Compare{f.compare}, Success: f.yes.ops(ops), Failure: f.no.ops(ops)}
}

func (f *fork) ops(ops [][]*etcdserverpb.RequestOp) []*etcdserverpb.RequestOp {
	switch {
	case f.compare != nil:
		return []*etcdserverpb.RequestOp{txnOp(f.request(ops))}
	case f.has == len(ops):
		return nil
	}
	return ops[f.has]
}

// had returns how many of the bundle's revisions etcd had already applied before it executed a
// transaction. It determines this from the compare results in the transaction's response.
func (b *bundle) had(resp *etcdserverpb.TxnResponse) int {
	for at := b.root; ; resp = resp.Responses[0].GetResponseTxn() {
		if resp.Succeeded {
			at = at.yes
		} else {
			at = at.no
		}
		if at.compare == nil {
			return at.has
		}
	}
}

// scratch returns a step that writes the filler key Scratch, to use up a revision number that kvd
// skipped.
func scratch(number int64) *step {
	kv := &mvccpb.KeyValue{Key: []byte(Scratch), Value: fmt.Append(nil, number), ModRevision: number}
	return &step{number: number, events: []*mvccpb.Event{{Type: mvccpb.Event_PUT, Kv: kv}}, bytes: len(Scratch) + 64, skipped: true}
}
