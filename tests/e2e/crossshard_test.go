package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// testTxnOverRanges checks that a transaction over keys in several shards has one revision and
// produces one watch response.
func testTxnOverRanges(t *testing.T, e *env, p string) {
	keys := []string{p + "a", p + "g", p + "p", p + "z"}
	e.split(t, p+"d", p+"k", p+"s")
	base := e.put(t, keys[0], "0")
	ctx := testcluster.Context(t)
	events := e.cli.Watch(ctx, p, clientv3.WithPrefix(), clientv3.WithRev(base+1), clientv3.WithPrevKV())

	// A failed comparison on another shard changes nothing and uses no revision.
	no := e.commit(t, e.cli.Txn(ctx).If(clientv3.Compare(clientv3.Version(keys[3]), ">", 0)).Then(clientv3.OpPut(keys[1], "x")).
		Else(clientv3.OpGet(keys[0]), clientv3.OpGet(p, clientv3.WithPrefix(), clientv3.WithCountOnly())))
	if no.Succeeded || no.Header.Revision != base || values(no.Responses[0].GetResponseRange().Kvs) != "a=0" || no.Responses[1].GetResponseRange().Count != 1 {
		t.Errorf("failed compare: %v", no)
	}
	// The transaction's reads see its earlier writes, on all shards.
	yes := e.commit(t, e.cli.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(keys[3]), "=", 0), clientv3.Compare(clientv3.Value(keys[0]), "=", "0")).
		Then(clientv3.OpPut(keys[3], "3"), clientv3.OpPut(keys[1], "1"), clientv3.OpPut(keys[0], "00", clientv3.WithPrevKV()),
			clientv3.OpGet(p, clientv3.WithPrefix()),
			clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version(keys[2]), "=", 0)}, []clientv3.Op{clientv3.OpPut(keys[2], "2")}, nil),
			clientv3.OpGet(p, clientv3.WithPrefix(), clientv3.WithLimit(2), clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend)),
		))
	if !yes.Succeeded || yes.Header.Revision != base+1 {
		t.Fatalf("transaction over all keys: %v", yes)
	}
	if got := values(yes.Responses[3].GetResponseRange().Kvs); got != "a=00 g=1 z=3" {
		t.Errorf("own writes: %q", got)
	}
	if last := yes.Responses[5].GetResponseRange(); values(last.Kvs) != "z=3 p=2" || last.Count != 4 || !last.More {
		t.Errorf("limited range inside: %v", last)
	}
	if prev := yes.Responses[2].GetResponsePut().PrevKv; prev == nil || string(prev.Value) != "0" {
		t.Errorf("previous value %v", prev)
	}
	for i, kv := range e.get(t, p, clientv3.WithPrefix()).Kvs {
		if kv.ModRevision != base+1 {
			t.Errorf("key %d was written at %d, not %d", i, kv.ModRevision, base+1)
		}
	}
	// A delete across all shards also uses one revision.
	del := e.del(t, p, clientv3.WithPrefix(), clientv3.WithPrevKV())
	if del.Deleted != 4 || len(del.PrevKvs) != 4 || del.Header.Revision != base+2 {
		t.Errorf("delete: %v", del)
	}
	if again := e.del(t, p, clientv3.WithPrefix()); again.Deleted != 0 || again.Header.Revision != base+2 {
		t.Errorf("delete of nothing: %v", again)
	}
	// A watch that starts late may receive both revisions in one response, but never part of a
	// revision.
	want := []string{"z=3 g=1 a=00 p=2", "a g p z"}
	for seen := 0; seen < len(want); {
		resp, ok := <-events
		if err := resp.Err(); err != nil || !ok {
			t.Fatalf("watch ended after %d transactions: %v", seen, err)
		}
		got := make([]string, len(want))
		for _, ev := range resp.Events {
			i := ev.Kv.ModRevision - base - 1
			if i < int64(seen) || i >= int64(len(want)) {
				t.Fatalf("event of revision %d after %d of %d transactions", ev.Kv.ModRevision, seen, len(want))
			}
			if got[i] != "" {
				got[i] += " "
			}
			got[i] += string(ev.Kv.Key[len(p):])
			if ev.Type == clientv3.EventTypePut {
				got[i] += "=" + string(ev.Kv.Value)
			}
		}
		for _, events := range got {
			if events == "" {
				continue
			}
			if events != want[seen] {
				t.Errorf("transaction %d was watched as %q, want %q", seen, events, want[seen])
			}
			if seen++; seen == len(want) {
				break
			}
		}
	}
	// A transaction can read at a past revision, but not at a future one.
	if _, err := e.cli.Txn(ctx).Then(clientv3.OpGet(keys[0], clientv3.WithRev(base+1000)), clientv3.OpPut(keys[3], "x")).Commit(); err == nil {
		t.Error("a future revision inside a transaction was accepted")
	}
	old := e.commit(t, e.cli.Txn(ctx).Then(clientv3.OpGet(p, clientv3.WithPrefix(), clientv3.WithRev(base+1)),
		clientv3.OpPut(keys[3], "4"), clientv3.OpGet(keys[0])))
	if got := values(old.Responses[0].GetResponseRange().Kvs); got != "a=00 g=1 p=2 z=3" {
		t.Errorf("old revision inside: %q", got)
	}
	// A read-only transaction reads all shards at one revision.
	all := e.commit(t, e.cli.Txn(ctx).If(clientv3.Compare(clientv3.Value(keys[3]), "=", "4")).Then(clientv3.OpGet(keys[0]), clientv3.OpGet(keys[3])))
	if !all.Succeeded || all.Header.Revision != old.Header.Revision || values(all.Responses[1].GetResponseRange().Kvs) != "z=4" {
		t.Errorf("reads only: %v", all)
	}
}

const (
	bankAccounts = 12
	bankStart    = 100
	// bankMoves is the minimum number of transfers in the test, and bankSums the minimum number of
	// balance checks.
	bankMoves = 200
	bankSums  = 100
)

func bankKey(i int) string { return fmt.Sprintf("bank/%02d", i) }

// TestCrossShardBankTransfersPreserveTotalUnderFaults moves money between accounts in different
// shards while members are killed, paused and restarted, and shards are split. The total must be
// the same in every read, in every watch response and at the end, and no request may hang.
func TestCrossShardBankTransfersPreserveTotalUnderFaults(t *testing.T) {
	onlyKvd(t)
	seed := testutil.NewSeed(t)
	c := testcluster.Start(t, cluster.Options{Members: 3})
	e := &env{cluster: c, cli: testcluster.Client(t, c), sharded: true}
	for i := range bankAccounts {
		e.put(t, bankKey(i), strconv.Itoa(bankStart))
	}
	e.split(t, bankKey(3), bankKey(6), bankKey(9))
	watched := make(chan error, 1)
	watchCtx, stopWatch := context.WithCancel(t.Context())
	go func() { watched <- watchBank(watchCtx, e.cli, e.revision(t)) }()

	var pinned []*clientv3.Client
	for _, m := range c.Members {
		pinned = append(pinned, testcluster.Client(t, c, m))
	}
	var moved, refused, sums atomic.Int64
	clients := load.New(t.Context())
	for id := range 6 {
		rng := rand.New(rand.NewPCG(seed, uint64(id)))
		clients.Loop(1, 4*time.Millisecond, func(_, _ int) error {
			if ok, err := transfer(pinned[id%3], rng); err != nil {
				refused.Add(1)
			} else if ok {
				moved.Add(1)
			}
			return nil
		})
	}
	clients.Loop(3, 10*time.Millisecond, func(id, _ int) error {
		switch err := checkSum(pinned[id]); {
		case err == nil:
			sums.Add(1)
		case errors.Is(err, errBank):
			return err
		}
		return nil
	})
	e.injectFaults(t, rand.New(rand.NewPCG(seed, 1000)))
	for _, cli := range pinned {
		waitServing(t, cli)
	}
	// Transactions between all shards must succeed again.
	at := moved.Load()
	testcluster.Eventually(t, func(context.Context) error {
		if moved.Load() < max(at+50, bankMoves) || sums.Load() < bankSums {
			return fmt.Errorf("%d transfers since the last fault, %d in all, %d sums", moved.Load()-at, moved.Load(), sums.Load())
		}
		return nil
	})
	assert.NoError(t, clients.Stop())
	for _, cli := range pinned {
		testcluster.Eventually(t, func(context.Context) error { return checkSum(cli) })
	}
	e.sameHashes(t)
	stopWatch()
	assert.NoError(t, <-watched)
	t.Logf("%d transfers, %d failed, %d sums", moved.Load(), refused.Load(), sums.Load())
}

var errBank = errors.New("money was made or lost")

func transfer(cli *clientv3.Client, rng *rand.Rand) (bool, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	from, to := rng.IntN(bankAccounts), rng.IntN(bankAccounts-1)
	if to >= from {
		to++
	}
	got, err := cli.Txn(ctx).Then(clientv3.OpGet(bankKey(from)), clientv3.OpGet(bankKey(to))).Commit()
	if err != nil {
		return false, err
	}
	a, b := got.Responses[0].GetResponseRange().Kvs[0], got.Responses[1].GetResponseRange().Kvs[0]
	have, _ := strconv.Atoi(string(a.Value))
	other, _ := strconv.Atoi(string(b.Value))
	amount := rng.IntN(10) + 1
	resp, err := cli.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(bankKey(from)), "=", a.ModRevision),
		clientv3.Compare(clientv3.ModRevision(bankKey(to)), "=", b.ModRevision)).
		Then(clientv3.OpPut(bankKey(from), strconv.Itoa(have-amount)), clientv3.OpPut(bankKey(to), strconv.Itoa(other+amount))).Commit()
	if err != nil {
		return false, err
	}
	return resp.Succeeded, nil
}

func checkSum(cli *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	got, err := cli.Get(ctx, "bank/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	sum := 0
	for _, kv := range got.Kvs {
		n, err := strconv.Atoi(string(kv.Value))
		if err != nil {
			return err
		}
		sum += n
	}
	if sum != bankAccounts*bankStart || len(got.Kvs) != bankAccounts {
		return fmt.Errorf("%w: the sum is %d at revision %d", errBank, sum, got.Header.Revision)
	}
	return nil
}

// watchBank follows all accounts and checks the sum after each response: a transaction is never
// delivered in parts.
func watchBank(ctx context.Context, cli *clientv3.Client, rev int64) error {
	state := map[string]int{}
	got, err := cli.Get(ctx, "bank/", clientv3.WithPrefix(), clientv3.WithRev(rev))
	if err != nil {
		return err
	}
	for _, kv := range got.Kvs {
		state[string(kv.Key)], _ = strconv.Atoi(string(kv.Value))
	}
	last := rev
	for resp := range cli.Watch(ctx, "bank/", clientv3.WithPrefix(), clientv3.WithRev(rev+1)) {
		if err := resp.Err(); err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		for i, ev := range resp.Events {
			if ev.Kv.ModRevision < last || (i == 0 && ev.Kv.ModRevision == last) {
				return fmt.Errorf("event of revision %d after %d", ev.Kv.ModRevision, last)
			}
			last = ev.Kv.ModRevision
			state[string(ev.Kv.Key)], _ = strconv.Atoi(string(ev.Kv.Value))
		}
		sum := 0
		for _, n := range state {
			sum += n
		}
		if sum != bankAccounts*bankStart {
			return fmt.Errorf("%w: the watched sum is %d at revision %d", errBank, sum, last)
		}
	}
	return nil
}
