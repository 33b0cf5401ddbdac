package direct

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// until puts a key repeatedly until ten consecutive requests reach the given member.
func (w *fakeCluster) until(t *testing.T, cli *clientv3.Client, key string, member uint64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	w.taken()
	for row := 0; row < 10; row++ {
		_, err := cli.Put(ctx, key, "")
		require.NoError(t, err, "nobody learns that member %d owns %q", member, key)
		if took := w.taken(); len(took) != 1 || took[0] != member {
			row = -1
		}
	}
}

func TestRequestsGoToTheOwner(t *testing.T) {
	w := newFakeCluster(t, 3, []string{"g", "p"}, 3, 1, 2)
	cli, ctx := w.client(t), t.Context()
	for key, member := range map[string]uint64{"a": 3, "h": 1, "z": 2} {
		w.until(t, cli, key, member)
		for range 5 {
			_, err := cli.Get(ctx, key+"1")
			require.NoError(t, err)
			_, err = cli.Get(ctx, key, clientv3.WithPrefix())
			require.NoError(t, err)
			_, err = cli.Delete(ctx, key+"2")
			require.NoError(t, err)
			_, err = cli.Txn(ctx).Then(clientv3.OpPut(key, ""), clientv3.OpPut(key+"3", "")).Commit()
			require.NoError(t, err)
		}
		require.Equal(t, slices.Repeat([]uint64{member}, 20), w.taken(), "requests for %q", key)
	}
	for name, do := range map[string]func() error{
		"reads that may be old": func() error {
			_, err := cli.Get(ctx, "a", clientv3.WithSerializable())
			return err
		},
		"reads of several shards": func() error {
			_, err := cli.Get(ctx, "a", clientv3.WithRange("z"))
			return err
		},
		"transactions over several shards": func() error {
			_, err := cli.Txn(ctx).Then(clientv3.OpPut("a", ""), clientv3.OpPut("z", "")).Commit()
			return err
		},
	} {
		for range 9 {
			require.NoError(t, do())
		}
		took := w.taken()
		for _, m := range w.members {
			require.Contains(t, took, m.id, "%s take turns", name)
		}
	}
}

func TestClientRoutesFollowOwnerChangesSplitsAndMerges(t *testing.T) {
	w := newFakeCluster(t, 3, []string{"m"}, 1, 2)
	cli := w.client(t)
	w.until(t, cli, "a", 1)
	w.setOwner(0, 3)
	w.until(t, cli, "a", 3)
	w.mu.Lock()
	w.bounds, w.owners = []string{"c", "m"}, []uint64{1, 3, 2}
	w.mu.Unlock()
	w.until(t, cli, "b", 1)
	w.until(t, cli, "d", 3)
	w.mu.Lock()
	w.bounds, w.owners = nil, []uint64{2}
	w.mu.Unlock()
	w.until(t, cli, "b", 2)
	w.until(t, cli, "z", 2)
	w.until(t, cli, "d", 2)
}

func TestStoppedOwnerIsSkipped(t *testing.T) {
	w := newFakeCluster(t, 3, nil, 2)
	cli := w.client(t)
	w.until(t, cli, "a", 2)
	owner := w.members[1]
	owner.server.Stop()
	for range 20 {
		_, err := cli.Get(t.Context(), "a")
		require.NoError(t, err)
	}
	require.NotContains(t, w.taken(), owner.id)
	w.setOwner(0, 3)
	w.until(t, cli, "a", 3)
	// The member restarts and owns the shard again.
	w.setOwner(0, 2)
	owner.start(t, strings.TrimPrefix(owner.url, "http://"))
	w.until(t, cli, "a", 2)
}

// A put that is in flight when its owner fails may have been applied. The client returns the error
// instead of retrying.
func TestPutWithUnknownOutcomeIsNotRetried(t *testing.T) {
	w := newFakeCluster(t, 3, nil, 2)
	cli := w.client(t)
	w.until(t, cli, "a", 2)
	owner := w.members[1]
	owner.mu.Lock()
	owner.hold = make(chan struct{})
	owner.mu.Unlock()
	ended := make(chan error, 1)
	go func() {
		_, err := cli.Put(t.Context(), "a", "")
		ended <- err
	}()
	require.Eventually(t, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return len(w.took) == 1
	}, testTimeout, time.Millisecond)
	owner.server.Stop()
	require.Equal(t, codes.Unavailable, status.Code(<-ended))
	require.Equal(t, []uint64{2}, w.taken())
}

// An owner that is connected but unresponsive blocks only the first requests. Later requests fall
// back to round robin.
func TestUnresponsiveOwnerIsSkipped(t *testing.T) {
	w := newFakeCluster(t, 3, nil, 2)
	cli := w.client(t)
	w.until(t, cli, "a", 2)
	owner := w.members[1]
	owner.mu.Lock()
	owner.hold = make(chan struct{})
	owner.mu.Unlock()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = cli.Get(ctx, "a")
	}()
	require.Eventually(t, func() bool {
		// Round robin still picks the unresponsive member at times, as with the stock client.
		answered := 0
		for range 6 {
			short, cancel := context.WithTimeout(t.Context(), silenceTimeout/4)
			if _, err := cli.Get(short, "a"); err == nil {
				answered++
			}
			cancel()
		}
		return answered >= 3
	}, testTimeout, time.Millisecond)
	cancel()
	<-ended
	close(owner.hold)
}

// Servers that do not report which member executed a request, such as etcd, are used in round-robin
// order.
func TestClientUsesRoundRobinWithEtcdServers(t *testing.T) {
	w := newFakeCluster(t, 3, nil, 2)
	for _, m := range w.members {
		m.stock = true
	}
	cli := w.client(t)
	require.Eventually(t, func() bool {
		for range 9 {
			_, err := cli.Put(t.Context(), "a", "")
			require.NoError(t, err)
		}
		took := map[uint64]int{}
		for _, m := range w.taken() {
			took[m]++
		}
		return took[1] == 3 && took[2] == 3 && took[3] == 3
	}, testTimeout, time.Millisecond, "they do not take turns")
}

func TestRequestsSucceedDespiteInvalidRoutingMetadata(t *testing.T) {
	encode := func(m *kvdpb.ServedBy) []byte {
		b, err := proto.Marshal(m)
		require.NoError(t, err)
		return b
	}
	for name, garbage := range map[string][]byte{
		"nothing":        {},
		"no message":     {0xff, 0xff, 0xff},
		"an empty range": encode(&kvdpb.ServedBy{GatewayMemberId: 1, OwnerMemberId: 1, Start: []byte("z"), End: []byte("a")}),
		"a stranger":     encode(&kvdpb.ServedBy{GatewayMemberId: 77, OwnerMemberId: 99}),
		"another range":  encode(&kvdpb.ServedBy{GatewayMemberId: 1, OwnerMemberId: 1, Start: []byte("x"), End: []byte("y")}),
	} {
		t.Run(name, func(t *testing.T) {
			w := newFakeCluster(t, 2, nil, 2)
			for _, m := range w.members {
				m.garbage = garbage
			}
			cli := w.client(t)
			for range 20 {
				_, err := cli.Put(t.Context(), "a", "")
				require.NoError(t, err)
			}
			require.Len(t, w.taken(), 20)
		})
	}
}
