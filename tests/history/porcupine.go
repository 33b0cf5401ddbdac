package history

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
	"google.golang.org/protobuf/proto"
)

// porcupineTimeout limits the Porcupine linearizability check. Knowing each operation's revision
// prunes the search so much that tens of thousands of operations take only seconds.
const porcupineTimeout = 2 * time.Minute

// step is one recorded operation, in the form that the Porcupine linearizability checker passes to
// the model.
type step struct {
	op     *Operation
	before int64 // the revision of the state that the operation ran on
	rev    int64 // the revision of a write; 0 for a read
	reads  int   // for a write, the number of reads of the state that it replaces
}

// modelState is the state of the Porcupine model: the store's state, and the number of reads of
// that state that Porcupine has linearized so far.
type modelState struct {
	*State
	reads int
}

// model is the model of etcd for the Porcupine linearizability checker. It starts with an empty
// store and executes the requests itself.
//
// It uses the operations' revisions only to speed up the search. The store never returns to an
// earlier state, so the model requires all reads of one revision to come before the next write.
// Without that rule, Porcupine would try every subset of the concurrent reads before each write.
var model = porcupine.Model{
	Init: func() any { return modelState{State: newState()} },
	Step: func(state, input, output any) (bool, any) {
		s, in := state.(modelState), input.(step)
		if s.Revision != in.before || in.rev > 0 && s.reads != in.reads {
			return false, state
		}
		want, events := s.Apply(in.op.Request, max(in.rev, s.Revision+1))
		if in.op.Outcome == Succeeded && !proto.Equal(withoutHeaders(want), withoutHeaders(in.op.Response)) || (len(events) > 0) != (in.rev > 0) {
			return false, state
		}
		if in.rev == 0 {
			return true, modelState{s.State, s.reads + 1}
		}
		return true, modelState{State: s.after(in.rev, events)}
	},
	// Two model states are equal if their revisions are equal, because the model is deterministic.
	// Their read counts need no comparison: Porcupine compares only states that result from the
	// same set of operations.
	Equal:             func(a, b any) bool { return a.(modelState).Revision == b.(modelState).Revision },
	Hash:              func(s any) uint64 { return uint64(s.(modelState).Revision) },
	DescribeOperation: func(input, _ any) string { return input.(step).op.String() },
	DescribeState:     func(s any) string { return fmt.Sprintf("revision %d", s.(modelState).Revision) },
}

// porcupine checks the history independently with the Porcupine linearizability checker.
func (c *checker) porcupine() {
	result := porcupine.CheckOperationsTimeout(model, c.porcupineHistory(), porcupineTimeout)
	if result != porcupine.Ok {
		c.violate("porcupine: the history is %s, although its order by revision respects real time and the model", result)
	}
}

func (c *checker) porcupineHistory() []porcupine.Operation {
	reads := map[int64]int{}
	for _, p := range c.placed {
		if !p.write() {
			reads[c.log.At(p.revision()).Revision]++
		}
	}
	var history []porcupine.Operation
	for _, p := range c.placed {
		in := step{op: p.op, before: c.log.At(p.revision()).Revision}
		if p.write() {
			in.before, in.rev = c.log.At(p.revision()-1).Revision, p.revision()
			in.reads = reads[in.before]
		}
		op := porcupine.Operation{ClientId: p.op.Client, Input: in, Call: p.op.Call, Return: p.op.Return}
		if p.op.Outcome == Unknown {
			op.Return = math.MaxInt64
		}
		history = append(history, op)
	}
	slices.SortStableFunc(history, func(a, b porcupine.Operation) int { return int(min(1, max(-1, a.Call-b.Call))) })
	return history
}
