package e2e

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// repeatModel is a simple model of how etcd handles transactions that change a key more than once.
type repeatModel struct {
	p string
	// keys holds the live keys, and before holds the keys before the current transaction.
	keys, before map[string]*mvccpb.KeyValue
	rev          int64
	events       []repeatEvent
}

type repeatEvent struct {
	rev       int64
	key, line string
}

// change records an event as a watch with prev_kv reports it. The previous value comes from the
// previous revision, even if this revision has already changed the key.
func (a *repeatModel) change(key string, kv *mvccpb.KeyValue) {
	line := fmt.Sprintf("delete %s@%d", key, a.rev)
	if kv != nil {
		line = fmt.Sprintf("put %s=%s@%d created %d version %d", key, kv.Value, a.rev, kv.CreateRevision, kv.Version)
		a.keys[key] = kv
	} else {
		delete(a.keys, key)
	}
	if old := a.before[key]; old != nil && (kv == nil || kv.CreateRevision != a.rev) {
		line += fmt.Sprintf(" was %s@%d", old.Value, old.ModRevision)
	}
	a.events = append(a.events, repeatEvent{a.rev, key, line})
}

func (a *repeatModel) list() string {
	var s []string
	for _, k := range slices.Sorted(maps.Keys(a.keys)) {
		s = append(s, k+"="+string(a.keys[k].Value))
	}
	return strings.Join(s, " ")
}

// txn generates a random transaction that etcd accepts, and applies it to the model. An open-ended
// delete (WithFromKey) may come before or after puts of the same keys. A single-key delete may
// follow a put of that key but never precede one, and etcd accepts that only in nested
// transactions.
func (a *repeatModel) txn(r *rand.Rand) (ops []clientv3.Op, answers []string) {
	a.before = maps.Clone(a.keys)
	a.rev++
	put, dead, deleted := map[string]bool{}, map[string]bool{}, false
	key := func() string { return string(rune('a' + r.IntN(8))) }
	remove := func(within func(string) bool) {
		n := 0
		for _, k := range slices.Sorted(maps.Keys(a.keys)) {
			if within(k) {
				a.change(k, nil)
				n++
			}
		}
		answers = append(answers, fmt.Sprint("deleted ", n))
		deleted = true
	}
	for range 1 + r.IntN(6) {
		switch k := key(); r.IntN(5) {
		case 0, 1:
			if put[k] || dead[k] {
				continue
			}
			put[k] = true
			kv := &mvccpb.KeyValue{Value: fmt.Append(nil, r.IntN(1000)), CreateRevision: a.rev, ModRevision: a.rev, Version: 1}
			if old := a.keys[k]; old != nil {
				kv.CreateRevision, kv.Version = old.CreateRevision, old.Version+1
			}
			a.change(k, kv)
			ops = append(ops, clientv3.OpPut(a.p+k, string(kv.Value)))
			answers = append(answers, "put")
		case 2:
			remove(func(o string) bool { return o >= k })
			ops = append(ops, clientv3.OpDelete(a.p+k, clientv3.WithFromKey()))
		case 3:
			dead[k] = true
			remove(func(o string) bool { return o == k })
			ops = append(ops, clientv3.OpDelete(a.p+k))
		case 4:
			answers = append(answers, a.list())
			ops = append(ops, clientv3.OpGet(a.p, clientv3.WithPrefix()))
		}
	}
	if len(put) == 0 && !(deleted && len(a.events) > 0 && a.events[len(a.events)-1].rev == a.rev) {
		a.rev-- // The transaction had no effect, so it uses no revision.
	}
	// Wrap each operation in its own nested transaction, because etcd rejects more combinations of
	// operations within one nesting level.
	for i := range ops {
		ops[i] = clientv3.OpTxn(nil, []clientv3.Op{ops[i]}, nil)
	}
	return ops, answers
}

// testTxnRepeatedChanges runs transactions that delete to the end of the key space and put the same
// keys again, across all shards. It checks live and historical watches of one key and of many.
func testTxnRepeatedChanges(t *testing.T, e *env, p string) {
	const seed, txns = 7, 60
	e.split(t, p+"c", p+"f")
	ctx := testcluster.Context(t)
	r := rand.New(rand.NewPCG(seed, 0))
	m := &repeatModel{p: p, keys: map[string]*mvccpb.KeyValue{}, rev: e.revision(t)}
	first := m.rev + 1
	live := e.pinned[1].Watch(ctx, p, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(first))
	lists := map[int64]string{}
	for range txns {
		ops, want := m.txn(r)
		resp := e.commit(t, e.pinned[r.IntN(3)].Txn(ctx).Then(ops...))
		var got []string
		for _, o := range resp.Responses {
			switch in := o.GetResponseTxn().Responses[0]; {
			case in.GetResponsePut() != nil:
				got = append(got, "put")
			case in.GetResponseDeleteRange() != nil:
				got = append(got, fmt.Sprint("deleted ", in.GetResponseDeleteRange().Deleted))
			default:
				got = append(got, values(in.GetResponseRange().Kvs))
			}
		}
		if !slices.Equal(got, want) || resp.Header.Revision != m.rev {
			t.Fatalf("revision %d, want %d\n got %q\nwant %q", resp.Header.Revision, m.rev, got, want)
		}
		lists[m.rev] = m.list()
		if e.sharded && r.IntN(20) == 0 {
			e.split(t, fmt.Sprint(p, string(rune('a'+r.IntN(8))), r.IntN(100)))
		}
	}
	for rev, want := range lists {
		if got := values(e.get(t, p, clientv3.WithPrefix(), clientv3.WithRev(rev)).Kvs); rev >= first && got != want {
			t.Errorf("at revision %d: got %s, want %s", rev, got, want)
		}
	}
	check := func(what string, ch clientv3.WatchChan, wants func(repeatEvent) bool) {
		t.Helper()
		var want []string
		for _, ev := range m.events {
			if wants(ev) {
				want = append(want, ev.line)
			}
		}
		if got := collectRepeatEvents(t, ch, len(want)); !slices.Equal(got, want) {
			t.Errorf("%s:\n got %s\nwant %s", what, strings.Join(got, "\n     "), strings.Join(want, "\n     "))
		}
	}
	check("live", live, func(repeatEvent) bool { return true })
	past := func(i int, key string, rev int64) clientv3.WatchChan {
		opts := []clientv3.OpOption{clientv3.WithPrevKV(), clientv3.WithRev(rev)}
		if key == "" {
			opts = append(opts, clientv3.WithPrefix())
		}
		return e.pinned[i%3].Watch(ctx, p+key, opts...)
	}
	for i := range 8 {
		key := string(rune('a' + i))
		check("of "+key, past(i, key, first), func(ev repeatEvent) bool { return ev.key == key })
	}
	check("from the past", past(2, "", first), func(repeatEvent) bool { return true })
	middle := (first + m.rev) / 2
	_, err := e.cli.Compact(ctx, middle)
	require.NoError(t, err)
	check("above the compaction revision", past(0, "", middle+2), func(ev repeatEvent) bool { return ev.rev >= middle+2 })
}

// collectRepeatEvents reads n events from a watch.
func collectRepeatEvents(t *testing.T, ch clientv3.WatchChan, n int) (lines []string) {
	t.Helper()
	for len(lines) < n {
		resp, ok := <-ch
		if !ok || resp.Err() != nil {
			t.Fatalf("the watch ended after %q: %v", lines, resp.Err())
		}
		for _, ev := range resp.Events {
			line := fmt.Sprintf("delete %s@%d", short(ev.Kv.Key), ev.Kv.ModRevision)
			if ev.Type == mvccpb.Event_PUT {
				line = fmt.Sprintf("put %s=%s@%d created %d version %d", short(ev.Kv.Key), ev.Kv.Value, ev.Kv.ModRevision, ev.Kv.CreateRevision, ev.Kv.Version)
			}
			if ev.PrevKv != nil {
				line += fmt.Sprintf(" was %s@%d", ev.PrevKv.Value, ev.PrevKv.ModRevision)
			}
			lines = append(lines, line)
		}
	}
	return lines
}
