package powerloss

import (
	"context"
	"crypto/rand"
	"fmt"
	"hash/crc32"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

const clients = 8

// stored identifies a version of a key.
type stored struct {
	revision int64
	checksum uint32
}

// writes generates writes and remembers the acknowledged ones. Each write has new keys: either
// "put/N", or both "a/N" and "z/N" in one cross-shard transaction.
type writes struct {
	next, count  atomic.Int64
	acknowledged sync.Map // from key to stored
}

// start writes until stop is called. One client's values have the given size, and the other values
// are small.
func (w *writes) start(ctx context.Context, cli *clientv3.Client, valueBytes int) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	for client := range clients {
		value := make([]byte, 100)
		if client == 0 {
			value = make([]byte, valueBytes)
		}
		running.Go(func() {
			for ctx.Err() == nil {
				_, _ = rand.Read(value) // never fails
				w.write(ctx, cli, value)
			}
		})
	}
	return func() { cancel(); running.Wait() }
}

func (w *writes) write(ctx context.Context, cli *clientv3.Client, value []byte) {
	n := w.next.Add(1)
	put := func(prefix string) clientv3.Op { return clientv3.OpPut(fmt.Sprint(prefix, n), string(value)) }
	ops := []clientv3.Op{put("put/")}
	if n%3 == 0 {
		ops = []clientv3.Op{put("a/"), put("z/")}
	}
	resp, err := cli.Txn(ctx).Then(ops...).Commit()
	if err != nil {
		return
	}
	for _, op := range ops {
		w.acknowledged.Store(string(op.KeyBytes()), stored{resp.Header.Revision, crc32.ChecksumIEEE(value)})
	}
	w.count.Add(1)
}

// await waits for n more acknowledged writes.
func (w *writes) await(t *testing.T, n int64) {
	goal := w.count.Load() + n
	testcluster.Eventually(t, func(context.Context) error {
		if left := goal - w.count.Load(); left > 0 {
			return fmt.Errorf("%d more writes must be acknowledged", left)
		}
		return nil
	})
}

// lost returns the acknowledged keys that are missing or differ. It fails the test if only half of
// a transaction is stored.
func (w *writes) lost(t *testing.T, cli *clientv3.Client) (keys []string) {
	var resp *clientv3.GetResponse
	testcluster.Eventually(t, func(ctx context.Context) (err error) {
		resp, err = cli.Get(ctx, "", clientv3.WithPrefix())
		return err
	})
	found := map[string]stored{}
	for _, kv := range resp.Kvs {
		found[string(kv.Key)] = stored{kv.ModRevision, crc32.ChecksumIEEE(kv.Value)}
	}
	for n := range w.next.Load() + 1 {
		require.Equal(t, found[fmt.Sprint("a/", n)], found[fmt.Sprint("z/", n)], "transaction %d is not atomic", n)
	}
	for key, want := range w.acknowledged.Range {
		if found[key.(string)] != want {
			keys = append(keys, key.(string))
		}
	}
	return keys
}
