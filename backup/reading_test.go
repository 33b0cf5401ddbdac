package backup

import (
	"cmp"
	"context"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/command"
)

// remoteCluster reaches a survivor's replicas through gRPC, as member 2.
type remoteCluster struct {
	*survivor
	conn *grpc.ClientConn
}

func (c remoteCluster) Conn(uint64) (grpc.ClientConnInterface, error) { return c.conn, nil }

func (c remoteCluster) Resolve(_ context.Context, rev int64, shards []uint64, answer func(shard.Resolved)) {
	for _, id := range shards {
		answer(shard.Resolved{Shard: id, Revision: rev, Generation: 1})
	}
}

func remoteSaver(t *testing.T, s *survivor) *Saver {
	for _, d := range s.view.Map.Live() {
		d.Replicas = []*kvdpb.Replica{{Member: 2, Replica: 1}}
	}
	listener, server := bufconn.Listen(1<<16), grpc.NewServer()
	conn, err := grpc.NewClient("passthrough:member", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }))
	require.NoError(t, err)
	saver := newSaver(t, 1, remoteCluster{s, conn}, s, false)
	saver.Register(server)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() {
		require.NoError(t, conn.Close())
		server.GracefulStop()
	})
	return saver
}

// lostSource is the replica of a shard that no longer exists. It fails after the key b.
type lostSource struct{ keys keyspace.Span }

func (l lostSource) span() keyspace.Span { return l.keys }
func (lostSource) compacted() int64      { return 0 }
func (lostSource) close()                {}

func (lostSource) read(_ context.Context, _ []byte, _ int64, to *sink) error {
	var it item
	it.set(&mvcc.Version{Key: userKey("b"), Revision: 2, Create: 2, Version: 1})
	return cmp.Or(to.row(&it), errSourceLost)
}

// writeLarge creates one key of a megabyte for each letter, at revision 3.
func (s *survivor) writeLarge(letters string) {
	txn := command.Txn{Revision: 3}
	for _, key := range letters {
		txn.Effects = append(txn.Effects, mvcc.Effect{Key: userKey(string(key)), Value: make([]byte, batchBytes), Version: 1})
	}
	s.write(left, txn)
}

func TestReadContinuesAfterItsShardWasSplitOrMergedAndMoved(t *testing.T) {
	s := newSurvivor(t)
	s.writeLarge("def")
	s.write(right, command.Txn{Revision: 4, Effects: []mvcc.Effect{creation("x")}})
	s.write(right, command.Txn{Revision: 5, Effects: []mvcc.Effect{creation("y")}})
	saver := remoteSaver(t, s)
	for want, end := range map[string][]byte{"bcdefx": keyspace.Max(), "bcd": userKey("e")} {
		var got []byte
		p := &pinned{revision: 4, sources: []source{lostSource{keyspace.Span{Start: keyspace.Min(), End: end}}}, requests: []pinRequest{{shard: 9}}}
		r := storeReader{Saver: saver, pinned: p, leases: newLeaseCollector(t.TempDir(), nil), row: func(_ uint64, it *item) error {
			key, _ := keyspace.UserKey(it.key)
			got = append(got, key...)
			return nil
		}}
		require.NoError(t, r.read(t.Context()))
		require.Equal(t, want, string(got))
	}
}

func TestWithoutDiskSpaceSaveFailsAndScanWorks(t *testing.T) {
	s := newSurvivor(t)
	saver := newSaver(t, 1, remoteCluster{survivor: s}, s, true)
	saver.cfg.SpareBytes = func() int64 { return 0 }
	f, err := saver.Save(t.Context())
	require.NoError(t, err, "a small store is sorted in memory")
	require.NoError(t, f.Close())

	s.writeLarge("defghij")
	_, err = saver.Save(t.Context())
	require.ErrorContains(t, err, "kvctl backup start")

	scan, err := saver.Scan(t.Context())
	require.NoError(t, err)
	defer scan.Close()
	var got []byte
	require.NoError(t, scan.Read(t.Context(), func(_ uint64, _ etcdfile.Revision, kv *etcdfile.KeyValue) error {
		got = append(got, kv.Key...)
		return nil
	}, nil))
	require.Equal(t, "bcdefghij", string(got))
}
