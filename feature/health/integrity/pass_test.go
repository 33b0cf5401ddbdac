package integrity

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// fakeReplica is a replica of an idle, compacted shard. Each of its keys fills a part.
type fakeReplica struct {
	values [10]uint32
	leases uint64
	perKey time.Duration
	frozen bool
}

func (*fakeReplica) Generation() uint64                { return 1 }
func (*fakeReplica) Applied() uint64                   { return 1 }
func (*fakeReplica) Revision() int64                   { return 5 }
func (*fakeReplica) CompactRevision() int64            { return 9 }
func (*fakeReplica) Span() keyspace.Span               { return keyspace.All() }
func (r *fakeReplica) Leases() (uint64, uint64, error) { return 1, r.leases, nil }
func (*fakeReplica) Close()                            {}

func (r *fakeReplica) open(context.Context, *kvdpb.HashCall) (snapshot, error) { return r, nil }

func (r *fakeReplica) HashPart(ctx context.Context, span keyspace.Span, _, rev, maxBytes int64) (sum uint32, end []byte, err error) {
	if rev != 0 {
		return 0, nil, mvcc.ErrCompacted
	}
	if r.frozen {
		<-ctx.Done()
	}
	for i, v := range r.values {
		if key := keyspace.User([]byte{byte(i)}); span.Contains(key) {
			if maxBytes <= 0 {
				return sum, key, nil
			}
			time.Sleep(r.perKey)
			sum, maxBytes = sum+v+1, maxBytes-partBytes
		}
	}
	return sum, span.End, ctx.Err()
}

// newShardChecker returns the checker of member 1, which has the first of the replicas of shard 7.
func newShardChecker(replicas ...*fakeReplica) (*Checker, *fakeAlarms) {
	alarms, d := &fakeAlarms{}, &kvdpb.Descriptor{Shard: 7}
	for i := range replicas {
		d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: uint64(i + 1)})
	}
	c := New(Config{Member: 1, Alarms: alarms, Period: time.Minute, Descriptor: func(uint64) *kvdpb.Descriptor { return d },
		Compacted: func() int64 { return 0 }, Logger: zap.NewNop(),
		Conn: func(member uint64) (grpc.ClientConnInterface, error) {
			return testutil.ConnFunc(func(ctx context.Context, req any) (proto.Message, error) {
				r, call := replicas[member-1], proto.CloneOf(req.(*kvdpb.HashCall))
				return (&server{c: &Checker{open: r.open}, slots: make(chan struct{}, 1)}).Hash(ctx, call)
			}), nil
		}})
	c.open = replicas[0].open
	return c, alarms
}

func TestCheckCoversEveryPartOfLargeShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, healthy := range []fakeReplica{{perKey: compareTimeout / 4}} {
			for i := range len(healthy.values) + 1 {
				third := healthy
				c, alarms := newShardChecker(&healthy, &healthy, &third)
				c.check(7)
				require.Empty(t, alarms.active)
				require.Empty(t, c.failures.shards)
				if i < len(third.values) {
					third.values[i]++
				} else {
					third.leases++
				}
				c.check(7)
				require.Len(t, alarms.active, 1)
				require.EqualValues(t, 3, alarms.active[0].Member)
			}
		}
	})
}

func TestChecksThatKeepFailingAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		third, began := &fakeReplica{frozen: true}, time.Now()
		c, alarms := newShardChecker(&fakeReplica{}, &fakeReplica{}, third)
		c.check(7)
		require.Equal(t, compareTimeout, time.Since(began), "only one part waits for the frozen member")
		time.Sleep(uncheckedAfter)
		require.Empty(t, c.Unchecked())
		c.check(7)
		require.Equal(t, []uint64{7}, c.Unchecked())
		third.frozen = false
		c.check(7)
		require.Empty(t, c.Unchecked())
		require.Empty(t, alarms.active)
	})
}
