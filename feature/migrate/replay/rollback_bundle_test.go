package replay

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// twin is a fake etcd that tracks the mod revision of each key.
type twin struct {
	revision int64
	mod      map[string]int64
	history  []string
}

func (e *twin) holds(c *etcdserverpb.Compare) bool {
	mod := e.mod[string(c.Key)]
	if c.Target == etcdserverpb.Compare_VERSION {
		return mod == 0
	}
	return mod > c.GetModRevision()
}

// choose evaluates all compares against the state before the transaction, as etcd does.
func (e *twin) choose(txn *etcdserverpb.TxnRequest) (ops []*etcdserverpb.RequestOp, resp *etcdserverpb.TxnResponse) {
	resp = &etcdserverpb.TxnResponse{Succeeded: e.holds(txn.Compare[0])}
	branch := txn.Failure
	if resp.Succeeded {
		branch = txn.Success
	}
	for _, op := range branch {
		var response etcdserverpb.ResponseOp
		if inner := op.GetRequestTxn(); inner != nil {
			more, inside := e.choose(inner)
			ops = append(ops, more...)
			response.Response = &etcdserverpb.ResponseOp_ResponseTxn{ResponseTxn: inside}
		} else {
			ops = append(ops, op)
		}
		resp.Responses = append(resp.Responses, &response)
	}
	return ops, resp
}

func (e *twin) txn(txn *etcdserverpb.TxnRequest) *etcdserverpb.TxnResponse {
	ops, resp := e.choose(txn)
	if len(ops) > 0 {
		e.revision++
	}
	for _, op := range ops {
		if put := op.GetRequestPut(); put != nil {
			e.mod[string(put.Key)] = e.revision
			e.history = append(e.history, fmt.Sprintf("%d put %s %s", e.revision, put.Key, put.Value))
		} else {
			key := op.GetRequestDeleteRange().Key
			delete(e.mod, string(key))
			e.history = append(e.history, fmt.Sprintf("%d delete %s", e.revision, key))
		}
	}
	resp.Header = &etcdserverpb.ResponseHeader{Revision: e.revision}
	return resp
}

// story returns a random history in which a few keys are put and deleted.
func story(random *rand.Rand, keys, length int) (steps []*step, history []string) {
	created := map[string]int64{}
	for number := int64(2); len(steps) < length; number++ {
		if random.IntN(20) == 0 {
			steps = append(steps, scratch(number))
			history = append(history, fmt.Sprintf("%d put %s %d", number, Scratch, number))
			continue
		}
		s := &step{number: number}
		for _, i := range random.Perm(keys)[:1+random.IntN(2)] {
			key := fmt.Sprint(i)
			e := &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte(key), ModRevision: number}}
			if created[key] != 0 && random.IntN(2) == 0 {
				e.Type = mvccpb.Event_DELETE
				delete(created, key)
				history = append(history, fmt.Sprintf("%d delete %s", number, key))
			} else {
				if created[key] == 0 {
					created[key] = number
				}
				e.Kv.CreateRevision, e.Kv.Value = created[key], fmt.Append(nil, random.IntN(100))
				history = append(history, fmt.Sprintf("%d put %s %s", number, key, e.Kv.Value))
			}
			s.events = append(s.events, e)
		}
		steps = append(steps, s)
	}
	return steps, history
}

// Sending each bundle's transaction to a fake etcd must reproduce a random history exactly, even if
// some requests are repeated.
func TestBatchedRevisionsApplyOnceDespiteRepeatedRequests(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 1))
		steps, history := story(random, 2+random.IntN(8), 200)
		etcd := &twin{revision: 1, mod: map[string]int64{}}
		for rest := steps; len(rest) > 0; {
			b := newBundle(rest[:min(len(rest), 1+random.IntN(maxSteps))])
			ops := make([][]*etcdserverpb.RequestOp, len(b.steps))
			for i, s := range b.steps {
				ops[i] = eventOps(s.events, nil)
			}
			request := b.request(ops)
			for i := range len(b.steps) + random.IntN(3) {
				resp := etcd.txn(request)
				require.Equal(t, min(i, len(b.steps)), b.had(resp), "seed %d", seed)
				require.Equal(t, b.steps[min(i, len(b.steps)-1)].number, resp.Header.Revision, "seed %d", seed)
			}
			rest = rest[len(b.steps):]
		}
		require.Equal(t, history, etcd.history, "seed %d", seed)
	}
}

// A bundle ends before the first revision for which no compare can tell whether the etcd has
// applied it.
func TestRevisionsAreNotBatchedIfTxnCannotDetectWhichWereApplied(t *testing.T) {
	put := func(number int64, key string) *step {
		return &step{number: number, events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: []byte(key), ModRevision: number, CreateRevision: number}}}}
	}
	remove := func(number int64, key string) *step {
		return &step{number: number, events: []*mvccpb.Event{{Type: mvccpb.Event_DELETE, Kv: &mvccpb.KeyValue{Key: []byte(key), ModRevision: number}}}}
	}
	var puts []*step
	for i := range int64(maxSteps) {
		puts = append(puts, put(i+2, fmt.Sprint(i%3)))
	}
	require.Len(t, newBundle(puts).steps, maxSteps)
	require.Len(t, newBundle([]*step{put(2, "a"), remove(3, "a")}).steps, 1)
	require.Len(t, newBundle([]*step{put(2, "a"), put(3, "b"), remove(4, "a")}).steps, 3)
	require.Len(t, newBundle([]*step{put(2, "a"), put(3, "b"), remove(4, "a"), remove(5, "b")}).steps, 3)
	require.Len(t, newBundle([]*step{remove(2, "a"), put(3, "a"), remove(4, "a")}).steps, 2)
}
