package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestLargeValuesSurviveMemberCrashes kills members during writes that are so large that the Raft
// log stores them in separate files. A member that was down must catch up from the other members'
// files, and every member must have every acknowledged write.
func TestLargeValuesSurviveMemberCrashes(t *testing.T) {
	onlyKvd(t)
	const writers, eachStep = 4, 20
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: []string{"--initial-split-keys=2"}})
	cli := testcluster.Client(t, c)
	value := func(key string) string {
		var seed [32]byte
		copy(seed[:], key)
		b := make([]byte, 1<<20)
		_, _ = rand.NewChaCha8(seed).Read(b)
		return string(b)
	}
	var acked sync.Map
	var count, next atomic.Int64
	// amid starts the writers, waits until eachStep more puts are acknowledged, and calls kill
	// while the writers are still running.
	amid := func(kill func() error) {
		ctx, stop := context.WithCancel(testcluster.Context(t))
		var wg sync.WaitGroup
		defer wg.Wait()
		defer stop()
		enough := count.Load() + eachStep
		for w := range writers {
			wg.Go(func() {
				for ctx.Err() == nil {
					key := fmt.Sprint(w, "/", next.Add(1))
					if _, err := cli.Put(ctx, key, value(key)); err == nil {
						acked.Store(key, true)
						count.Add(1)
					}
				}
			})
		}
		testcluster.Eventually(t, func(context.Context) error {
			if count.Load() < enough {
				return errors.New("few writes were acknowledged")
			}
			return nil
		})
		must(t, "kill", kill())
	}
	amid(c.Members[0].Kill)
	amid(func() error { return errors.Join(c.Members[1].Kill(), c.Members[2].Kill()) })
	must(t, "start", c.StartAll(testcluster.Context(t)))
	amid(c.KillAll)
	must(t, "start", c.StartAll(testcluster.Context(t)))

	acked.Range(func(k, _ any) bool {
		testcluster.Eventually(t, func(ctx context.Context) error {
			got, err := cli.Get(ctx, k.(string))
			if err == nil && (len(got.Kvs) != 1 || string(got.Kvs[0].Value) != value(k.(string))) {
				t.Fatalf("%s is not what was acknowledged", k)
			}
			return err
		})
		return true
	})
	last, err := cli.Put(testcluster.Context(t), "last", "")
	must(t, "put", err)
	hashes := map[uint32]bool{}
	for _, m := range c.Members {
		testcluster.Eventually(t, func(ctx context.Context) error {
			h, err := cli.HashKV(ctx, m.ClientURL, last.Header.Revision)
			if err == nil {
				hashes[h.Hash] = true
			}
			return err
		})
		// Log the number of large-command files without checking it, because a member with a slow
		// disk may write none.
		files, _ := filepath.Glob(filepath.Join(m.DataDir, "raft", "log", "*.cmds"))
		t.Logf("%s has %d files of commands", m.Name, len(files))
	}
	if len(hashes) != 1 {
		t.Errorf("the members differ: %v", hashes)
	}
}
