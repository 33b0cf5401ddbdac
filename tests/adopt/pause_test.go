package adopt

import (
	"context"
	"encoding/hex"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

var (
	megabytes = flag.Int64("megabytes", 0, "measure the pause with a database of this size")
	members   = flag.Int("members", 3, "measure the pause with this many members")
)

// TestPause measures how long writes pause when the guide is followed. make adopt-pause runs it.
func TestPause(t *testing.T) {
	if *megabytes == 0 {
		t.Skip("a measurement: run make adopt-pause")
	}
	c := startEtcd(t, "3.6", layout{members: *members, tls: true, flags: []string{"--quota-backend-bytes=8589934592"}})
	keys := c.fill(*megabytes * 1e6)
	others := c.members
	if first := c.members[0]; *members >= 3 {
		others = c.members[1:]
		c.signal(syscall.SIGTERM, first)
		c.runKvd(first)
		testcluster.Eventually(t, func(context.Context) error {
			if log := must(os.ReadFile(first.log))(t); !strings.Contains(string(log), "waiting for other members") {
				return fmt.Errorf("%s is not waiting yet", first.name)
			}
			return nil
		})
	}

	// The client reconnects quickly, so that its backoff does not count as part of the pause.
	cli := testcluster.Dial(t, clientv3.Config{
		Endpoints: []string{others[0].clientURL}, TLS: c.secure,
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1, MaxDelay: 50 * time.Millisecond}, MinConnectTimeout: time.Second,
		})},
	})
	put := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 250*time.Millisecond)
		defer cancel()
		_, err := cli.Put(ctx, "probe", "")
		return err
	}
	testcluster.Eventually(t, func(context.Context) error { return put() })
	began := time.Now()
	c.signal(syscall.SIGKILL, others...)
	c.runKvd(others...)
	for err := put(); err != nil; err = put() {
		require.Less(t, time.Since(began), 10*time.Minute, "the cluster accepts no write: %v", err)
	}
	t.Logf("%d MB, %d keys: writes paused for %.1f s", *megabytes, keys, time.Since(began).Seconds())
	require.Equal(t, keys, must(cli.Get(testcluster.Context(t), "/registry/", clientv3.WithPrefix(), clientv3.WithCountOnly()))(t).Count)
	for _, m := range c.members {
		for line := range strings.Lines(string(must(os.ReadFile(m.log))(t))) {
			if strings.Contains(line, "adopting etcd") {
				t.Log(m.name, strings.TrimSpace(line))
			}
		}
	}
}

// fill writes values of 1,800 bytes until the database has the given size, and counts them.
func (c *cluster) fill(size int64) (keys int64) {
	const writers, batch = 4, 100
	cli, random := c.client(""), rand.NewChaCha8([32]byte{})
	for must(cli.Status(testcluster.Context(c), c.members[0].clientURL))(c.T).DbSize < size {
		var wg sync.WaitGroup
		for range writers {
			var ops []clientv3.Op
			for range batch {
				value := make([]byte, 900)
				_, _ = random.Read(value) // never fails
				ops = append(ops, clientv3.OpPut(fmt.Sprintf("/registry/pods/%x", value[:12]), hex.EncodeToString(value)))
			}
			wg.Go(func() {
				if _, err := cli.Txn(testcluster.Context(c)).Then(ops...).Commit(); err != nil {
					c.Error(err)
				}
			})
		}
		wg.Wait()
		require.False(c, c.Failed())
		keys += writers * batch
	}
	return keys
}
