package e2e

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// registerInput is one request to a key, as the linearizability checker sees it.
type registerInput struct {
	key    string
	op     string // get, put or cas
	value  string // put, cas: the new value
	expect string // cas: the expected current value
}

type registerOutput struct {
	value   string // get
	swapped bool   // cas
	unknown bool   // the request ended in an error: a put or cas may have happened
}

var registerModel = porcupine.Model{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		byKey := map[string][]porcupine.Operation{}
		for _, op := range history {
			key := op.Input.(registerInput).key
			byKey[key] = append(byKey[key], op)
		}
		return slices.Collect(maps.Values(byKey))
	},
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		in, out, value := input.(registerInput), output.(registerOutput), state.(string)
		switch in.op {
		case "put":
			return true, in.value
		case "cas":
			if value == in.expect && (out.swapped || out.unknown) {
				return true, in.value
			}
			return !out.swapped, value
		}
		return out.value == value, value
	},
	DescribeOperation: func(input, output any) string { return fmt.Sprintf("%+v -> %+v", input, output) },
}

func TestLinearizabilityModelRejectsStaleReadsAndLostSwaps(t *testing.T) {
	op := func(client int, call, ret int64, in registerInput, out registerOutput) porcupine.Operation {
		in.key = "k"
		return porcupine.Operation{ClientId: client, Input: in, Call: call, Output: out, Return: ret}
	}
	put := op(0, 0, 10, registerInput{op: "put", value: "1"}, registerOutput{})
	unknownPut := op(0, 0, 1000, registerInput{op: "put", value: "1"}, registerOutput{unknown: true})
	get := func(value string) porcupine.Operation {
		return op(1, 20, 30, registerInput{op: "get"}, registerOutput{value: value})
	}
	swap := func(expect string) porcupine.Operation {
		return op(1, 20, 30, registerInput{op: "cas", expect: expect, value: "2"}, registerOutput{swapped: true})
	}
	for name, c := range map[string]struct {
		history []porcupine.Operation
		want    bool
	}{
		"a fresh read":            {[]porcupine.Operation{put, get("1")}, true},
		"a stale read":            {[]porcupine.Operation{put, get("")}, false},
		"a lost swap":             {[]porcupine.Operation{put, swap("1"), op(1, 40, 50, registerInput{op: "get"}, registerOutput{value: "1"})}, false},
		"a swap of what was not":  {[]porcupine.Operation{put, swap("9")}, false},
		"an unknown put happened": {[]porcupine.Operation{unknownPut, get("1")}, true},
	} {
		if got := porcupine.CheckOperations(registerModel, c.history); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

// TestRequestsAreLinearizableUnderFaultsAndSplits checks that the clients of all members see a
// linearizable history per key while members are killed, paused and restarted, and shards are
// split. The seed repeats a run's requests and faults, but not its timing.
func TestRequestsAreLinearizableUnderFaultsAndSplits(t *testing.T) {
	seed := testutil.NewSeed(t)
	c := testcluster.Start(t, cluster.Options{Members: 3})
	e := &env{cluster: c, cli: testcluster.Client(t, c), sharded: binaries.kvd}
	var pinned []*clientv3.Client
	for _, m := range c.Members {
		pinned = append(pinned, testcluster.Client(t, c, m))
	}
	const clients, keys = 9, 6
	var mu sync.Mutex
	var history []porcupine.Operation
	base := time.Now()
	requests := load.New(t.Context())
	var values, done atomic.Int64
	for id := range clients {
		rng := rand.New(rand.NewPCG(seed, uint64(id)))
		known := map[string]string{}
		requests.Loop(1, 5*time.Millisecond, func(_, _ int) error {
			in := registerInput{key: fmt.Sprintf("reg/%d", rng.IntN(keys)), op: []string{"get", "get", "put", "cas"}[rng.IntN(4)]}
			in.expect, in.value = known[in.key], fmt.Sprint(values.Add(1))
			op := porcupine.Operation{ClientId: id, Input: in, Call: int64(time.Since(base))}
			out, err := doRegister(pinned[id%3], in)
			op.Return, op.Output = int64(time.Since(base)), out
			if err != nil {
				if in.op == "get" {
					return nil
				}
				// A write that returned an error may still take effect at any later time, so record
				// it as never having returned.
				op.Return = 1 << 62
			} else {
				done.Add(1)
			}
			if in.op == "get" {
				known[in.key] = out.value
			}
			mu.Lock()
			history = append(history, op)
			mu.Unlock()
			return nil
		})
	}
	e.injectFaults(t, rand.New(rand.NewPCG(seed, 1000)))
	for _, cli := range pinned {
		waitServing(t, cli)
	}
	// Even on a slow machine, the history must be long enough to be meaningful.
	testcluster.Eventually(t, func(context.Context) error {
		if n := done.Load(); n < 500 {
			return fmt.Errorf("%d operations were answered", n)
		}
		return nil
	})
	require.NoError(t, requests.Stop())
	result := porcupine.CheckOperationsTimeout(registerModel, history, 3*time.Minute)
	var answered int
	for _, op := range history {
		if !op.Output.(registerOutput).unknown {
			answered++
		}
	}
	t.Logf("%d operations, %d of unknown fate", len(history), len(history)-answered)
	if result != porcupine.Ok {
		t.Errorf("the history of %d operations is %s", len(history), result)
	}
}

// injectFaults pauses and kills members and splits shards, one after another. It waits between the
// faults so that the clients make progress.
func (e *env) injectFaults(t *testing.T, rng *rand.Rand) {
	t.Helper()
	calm := func(d time.Duration) { timeutil.Sleep(t.Context(), d) }
	calm(500 * time.Millisecond)
	e.split(t, "reg/2")
	calm(300 * time.Millisecond)
	for round := range 3 {
		m := e.cluster.Members[(round+rng.IntN(2))%3]
		require.NoError(t, m.Pause())
		calm(time.Duration(300+rng.IntN(1500)) * time.Millisecond)
		require.NoError(t, m.Resume())
		calm(500 * time.Millisecond)
		m = e.cluster.Members[rng.IntN(3)]
		require.NoError(t, m.Kill())
		calm(time.Duration(rng.IntN(1500)) * time.Millisecond)
		require.NoError(t, m.Start())
		require.NoError(t, m.WaitHealthy(testcluster.Context(t)))
		if round == 0 {
			e.split(t, "reg/4")
		}
		calm(500 * time.Millisecond)
	}
}

func doRegister(cli *clientv3.Client, in registerInput) (registerOutput, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	switch in.op {
	case "put":
		_, err := cli.Put(ctx, in.key, in.value)
		return registerOutput{unknown: err != nil}, err
	case "cas":
		cmp := clientv3.Compare(clientv3.Value(in.key), "=", in.expect)
		if in.expect == "" {
			cmp = clientv3.Compare(clientv3.Version(in.key), "=", 0)
		}
		resp, err := cli.Txn(ctx).If(cmp).Then(clientv3.OpPut(in.key, in.value)).Commit()
		if err != nil {
			return registerOutput{unknown: true}, err
		}
		return registerOutput{swapped: resp.Succeeded}, nil
	}
	got, err := cli.Get(ctx, in.key)
	if err != nil {
		return registerOutput{unknown: true}, err
	}
	if len(got.Kvs) == 0 {
		return registerOutput{}, nil
	}
	return registerOutput{value: string(got.Kvs[0].Value)}, nil
}
