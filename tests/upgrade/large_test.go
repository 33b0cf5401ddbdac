package upgrade

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/load"
)

const (
	// largeKeys is the number of keys with large values. Each key is overwritten repeatedly.
	largeKeys = 16
	// largePause is the time between two large values. It limits the size of the saved snapshots,
	// which contain every value.
	largePause = 300 * time.Millisecond
)

// largeSizes lists value sizes below and above each threshold at which a build changes how it
// stores, sends or logs a value.
var largeSizes = []int{2 << 10, 15 << 10, 4 << 10, 200 << 10, 3 << 10, 40 << 10, 8 << 10, 1 << 20}

// largeValues puts values of many sizes, cycling through the clients.
type largeValues struct {
	clients []*clientv3.Client
	puts    *load.Generator
	written int
}

func putLargeValues(ctx context.Context, clients []*clientv3.Client) *largeValues {
	l := &largeValues{clients: clients, puts: load.New(ctx)}
	l.puts.Loop(1, largePause, func(_, n int) error {
		l.written++
		_, err := clients[n%len(clients)].Put(ctx, largeKey(n), string(largeValue(n)))
		return err
	})
	return l
}

// largeKey returns a key outside the range that the steady load watches.
func largeKey(i int) string { return fmt.Sprintf("large/%02d", i%largeKeys) }

// largeValue returns the value of the i-th put. It is half random bytes and half repeated text, so
// that it is partly compressible.
func largeValue(i int) []byte {
	value := make([]byte, largeSizes[i%len(largeSizes)])
	noise := rand.NewChaCha8([32]byte{byte(i), byte(i >> 8), byte(i >> 16)})
	noise.Read(value[:len(value)/2])
	copy(value[len(value)/2:], bytes.Repeat(fmt.Appendf(nil, "value %d ", i), len(value)/8))
	return value
}

// finish stops the writes and checks that each key has its last value.
func (l *largeValues) finish(t *testing.T) {
	require.NoError(t, l.puts.Stop())
	require.Greater(t, l.written, largeKeys)
	for i := l.written - largeKeys; i < l.written; i++ {
		got, err := l.clients[i%len(l.clients)].Get(t.Context(), largeKey(i))
		require.NoError(t, err)
		require.Len(t, got.Kvs, 1)
		require.True(t, bytes.Equal(largeValue(i), got.Kvs[0].Value), "%s has another value than the one that was put last", largeKey(i))
	}
}
