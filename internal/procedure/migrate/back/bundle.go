package back

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	// maxSteps and bundleBytes limit a bundle, because each of its requests carries all of it.
	maxSteps    = 16
	bundleBytes = 64 << 10
	// joinedEvents limits the events of a revision that shares its bundle.
	joinedEvents = 16
)

// step is one revision to be written to the etcd.
type step struct {
	number int64
	events []*mvccpb.Event
	bytes  int
	// skipped marks a revision that kvd has skipped.
	skipped bool
}

// joins reports whether a step may share a bundle, given the limit on transaction operations.
func (s *step) joins(maxOps int) bool { return len(s.events) <= min(joinedEvents, maxOps/4) }

// bundle is a sequence of steps that is sent repeatedly as one transaction. Each request executes
// the first step that the etcd does not have yet. So many requests may be in flight at once, and
// they may be reordered or repeated.
type bundle struct {
	steps []*step
	// touches lists the changes of each key, in order. It is nil for a single step.
	touches map[string][]touch
	root    *fork
}

// touch is a change of a key by a step, counted from 1.
type touch struct {
	step             int
	deletes, creates bool
}

// fork is a node of a decision tree whose compare tests whether the etcd has certain steps. A leaf
// has no compare, and has is the number of steps.
type fork struct {
	ask     *etcdserverpb.Compare
	yes, no *fork
	has     int
}

// newBundle bundles the longest prefix of steps whose states compares can distinguish. If a key is
// only created and deleted again, the etcd looks as before.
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

// tell builds the decision tree for the number of steps between least and most, or returns nil if
// there is none.
func (b *bundle) tell(least, most int) *fork {
	if least == most {
		return &fork{has: least}
	}
	// Any compare works, but one in the middle keeps the tree shallow.
	middle := (least + most + 1) / 2
	for away := 0; away <= most-least; away++ {
		for _, at := range [2]int{middle - away, middle + away} {
			if at <= least || at > most {
				continue
			}
			if ask := b.asks(least, at, most); ask != nil {
				f := &fork{ask: ask, yes: b.tell(at, most), no: b.tell(least, at-1)}
				if f.yes == nil || f.no == nil {
					return nil
				}
				return f
			}
		}
	}
	return nil
}

// asks returns a compare that holds exactly if the etcd has at least at steps, given that it has
// between least and most.
func (b *bundle) asks(least, at, most int) *etcdserverpb.Compare {
	s := b.steps[at-1]
	for _, e := range s.events[:min(len(s.events), joinedEvents)] {
		deletes, clear := e.Type == mvccpb.Event_DELETE, true
		for _, t := range b.touches[string(e.Kv.Key)] {
			switch {
			case t.step <= least || t.step == at || t.step > most:
			case t.step > at:
				clear = clear && t.deletes == deletes
			case deletes:
				// Absence proves this deletion only if the key exists at all earlier steps.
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

// request returns the bundle's transaction. ops holds the operations of each step.
func (b *bundle) request(ops [][]*etcdserverpb.RequestOp) *etcdserverpb.TxnRequest {
	return b.root.request(ops)
}

func (f *fork) request(ops [][]*etcdserverpb.RequestOp) *etcdserverpb.TxnRequest {
	return &etcdserverpb.TxnRequest{Compare: []*etcdserverpb.Compare{f.ask}, Success: f.yes.ops(ops), Failure: f.no.ops(ops)}
}

func (f *fork) ops(ops [][]*etcdserverpb.RequestOp) []*etcdserverpb.RequestOp {
	switch {
	case f.ask != nil:
		return []*etcdserverpb.RequestOp{{Request: &etcdserverpb.RequestOp_RequestTxn{RequestTxn: f.request(ops)}}}
	case f.has == len(ops):
		return nil
	}
	return ops[f.has]
}

// had returns how many steps the etcd already had when it executed a request.
func (b *bundle) had(resp *etcdserverpb.TxnResponse) int {
	for at := b.root; ; resp = resp.Responses[0].GetResponseTxn() {
		if resp.Succeeded {
			at = at.yes
		} else {
			at = at.no
		}
		if at.ask == nil {
			return at.has
		}
	}
}

// scratch returns the step for a revision that kvd skipped.
func scratch(number int64) *step {
	kv := &mvccpb.KeyValue{Key: []byte(Scratch), Value: fmt.Append(nil, number), ModRevision: number}
	return &step{number: number, events: []*mvccpb.Event{{Type: mvccpb.Event_PUT, Kv: kv}}, bytes: len(Scratch) + 64, skipped: true}
}
