package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

const (
	// limitWrites is the noisy clients' rate limit in
	// TestRateLimitThrottlesOnlyMatchingClientsAcrossMembers. It is far below what any machine can
	// write per second.
	limitWrites = 40
	limitSpan   = 8 * time.Second
	// limitQuiet is the minimum number of writes that the client without a rate limit must complete
	// while the noisy clients are writing.
	limitQuiet = 50
)

// TestRateLimitThrottlesOnlyMatchingClientsAcrossMembers checks that noisy clients on all members
// together stay within a rate limit that does not affect a quiet client, that errors and lists name
// the limit, that a user can have a separate limit, and that limits survive restarts.
func TestRateLimitThrottlesOnlyMatchingClientsAcrossMembers(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: noFsync("--bcrypt-cost=4")})
	e := &env{cluster: c, cli: testcluster.Client(t, c)}
	e.must(t, "limit", "set", "loud", "--prefix", "loud/", "--writes", fmt.Sprint(limitWrites))
	shown := fmt.Sprintf("loud (keys loud/): %d writes per second\n", limitWrites)
	if out := e.must(t, "limit", "set", "loud", "--prefix", "loud/"); out != shown {
		t.Errorf("limit set printed %q, want %q", out, shown)
	}
	testcluster.Eventually(t, func(context.Context) error {
		for _, m := range c.Members {
			if families, err := m.Metrics(testcluster.Context(t)); err != nil || families["kvd_limit_used_total"] == nil {
				return fmt.Errorf("%s does not know the limit: %w", m.Name, err)
			}
		}
		return nil
	})

	ctx, stop := context.WithCancel(testcluster.Context(t))
	defer stop()
	var written, refused atomic.Int64
	var loud sync.WaitGroup
	began := time.Now()
	for i, clients := range []int{100, 20, 0} { // spread the load unevenly over the members
		cli := testcluster.Client(t, c, c.Members[i])
		for n := range clients {
			loud.Go(func() {
				for ctx.Err() == nil {
					switch _, err := cli.Put(ctx, fmt.Sprint("loud/", i, n), ""); {
					case err == nil:
						written.Add(1)
					case errors.Is(err, rpctypes.ErrTooManyRequests):
						refused.Add(1)
					case ctx.Err() == nil:
						t.Errorf("a loud client: %v", err)
						return
					}
				}
			})
		}
	}
	quiet := testcluster.Client(t, c, c.Members[0])
	for n := 0; n < limitQuiet || time.Since(began) < limitSpan || refused.Load() == 0; n++ {
		_, err := quiet.Put(testcluster.Context(t), "quiet", fmt.Sprint(n))
		require.NoError(t, err, "the quiet client")
	}
	// The first member has the most waiting writers, so it rejects another write. kvctl's error
	// must name the limit.
	testcluster.Eventually(t, func(context.Context) error {
		out, err := c.Members[0].Kvctl(ctx, binaries.kvctl, "put", "loud/x", "")
		if err == nil {
			return fmt.Errorf("not refused: %s", out)
		}
		want := fmt.Sprintf("Note: the limit loud allows %d writes per second for keys that begin with \"loud/\"", limitWrites)
		if !strings.Contains(err.Error()+string(out), want) {
			t.Fatalf("kvctl put printed %s (%v), want %s", out, err, want)
		}
		return nil
	})
	list := e.must(t, "limit", "list", "-w", "json")
	took := time.Since(began)
	sum := written.Load()
	stop()
	loud.Wait()
	t.Logf("%d written and %d refused in %v: %.1f a second", sum, refused.Load(), took, float64(sum)/took.Seconds())
	// Allow some excess over the limit. Each member may admit a burst of a quarter second's quota,
	// and admits more until it learns its share of the cluster-wide limit.
	if most := limitWrites * (1.3*took.Seconds() + 3); float64(sum) > most {
		t.Errorf("%d were written, %.0f is the most", sum, most)
	}
	if least := limitWrites * took.Seconds() / 3; float64(sum) < least {
		t.Errorf("%d were written, %.0f is the least", sum, least)
	}
	var told struct {
		Limits []struct {
			Limit struct{ Name string }
			Uses  []struct {
				Measure               string
				Used, Waited, Refused json.Number
			}
		}
		Silent []any
	}
	if err := json.Unmarshal([]byte(list), &told); err != nil || len(told.Limits) != 1 || len(told.Limits[0].Uses) != 1 || len(told.Silent) > 0 {
		t.Fatalf("limit list printed %s (%v)", list, err)
	}
	if use := told.Limits[0].Uses[0]; use.Measure != "WRITES" || use.Used == "0" || use.Waited == "0" || use.Refused == "0" {
		t.Errorf("limit list tells %+v", use)
	}

	testUserLimit(t, e)
	require.NoError(t, c.StopAll(testcluster.Context(t)))
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	if out := e.must(t, "--user", "root:root", "limit", "list"); !strings.Contains(out, "keys loud/") || !strings.Contains(out, "user batch") {
		t.Errorf("after a restart limit list printed\n%s", out)
	}
	e.must(t, "--user", "root:root", "limit", "remove", "loud")
	if out, err := e.kvctl(t, "--user", "root:root", "limit", "remove", "loud"); err == nil || !strings.Contains(out, `there is no limit "loud"`) {
		t.Errorf("removing it again: %v\n%s", err, out)
	}
}

// testUserLimit checks that a user's rate limit does not affect other users, and that a user
// without the root role cannot list limits.
func testUserLimit(t *testing.T, e *env) {
	for _, command := range []string{
		"user add root:root", "user grant-role root root", "user add batch:batch", "user grant-role batch root",
		"user add nobody:nobody", "auth enable",
	} {
		e.must(t, strings.Fields(command)...)
	}
	if out, err := e.kvctl(t, "--user", "nobody:nobody", "limit", "list"); err == nil || !strings.Contains(out, "permission denied") {
		t.Errorf("somebody lists limits: %v\n%s", err, out)
	}
	e.must(t, "--user", "root:root", "limit", "set", "batch", "--for-user", "batch", "--writes", "1")
	batch := testcluster.As(t, e.cluster, "batch", "batch", e.cluster.Members[1])
	testcluster.Eventually(t, func(ctx context.Context) error {
		var puts []clientv3.Op
		for i := range 20 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("batch/", i), ""))
		}
		if _, err := batch.Txn(ctx).Then(puts...).Commit(); !errors.Is(err, rpctypes.ErrTooManyRequests) {
			return fmt.Errorf("a user above their limit: %w", err)
		}
		return nil
	})
	if _, err := batch.Delete(testcluster.Context(t), "batch/", clientv3.WithPrefix()); err != nil {
		t.Errorf("a deletion: %v", err)
	}
	root := testcluster.As(t, e.cluster, "root", "root", e.cluster.Members[1])
	for range 10 {
		if _, err := root.Put(testcluster.Context(t), "batch/x", ""); err != nil {
			t.Errorf("another user: %v", err)
		}
	}
}
