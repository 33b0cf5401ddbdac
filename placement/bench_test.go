package placement

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/placement/sequencer"
)

// benchNode returns the sequencer of a single-member cluster with an in-memory log.
func benchNode(b *testing.B) *Node { return singleNode(b, func(r Raft) Raft { return r }) }

// singleNode is like benchNode, but lets the caller wrap the Raft group.
func singleNode(b testing.TB, wrap func(Raft) Raft) *Node {
	log := newFakeLog()
	n := log.attach(b, 1, func(r Raft) *Node {
		n, err := newTestNode(Config{Member: 1, Replica: 1, Incarnation: 1, Raft: wrap(r), Open: newMemStorage().open, Init: oldestInit(b, 1),
			Send: func(uint64, []byte) error { return nil },
			Conn: func(uint64) (grpc.ClientConnInterface, error) { return nil, errFake }})
		require.NoError(b, err)
		return n
	})
	b.Cleanup(n.Close)
	log.lead(1)
	_, err := n.Current(context.Background())
	require.NoError(b, err)
	return n
}

// BenchmarkAllocate measures the fast path on the sequencer's own member.
func BenchmarkAllocate(b *testing.B) {
	n := benchNode(b)
	ctx := context.Background()
	b.ReportAllocs()
	for b.Loop() {
		if _, err := n.Allocate(ctx, 1, 0); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkTryCurrent(b *testing.B) {
	n := benchNode(b)
	b.ReportAllocs()
	for b.Loop() {
		if _, ok := n.TryCurrent(); !ok {
			if _, err := n.Current(context.Background()); err != nil {
				b.Fatal(err)
			}
		}
	}
}

func BenchmarkAllocateParallel(b *testing.B) {
	n := benchNode(b)
	b.ReportAllocs()
	b.RunParallel(func(p *testing.PB) {
		for p.Next() {
			if _, err := n.Allocate(context.Background(), 1, 0); err != nil {
				b.Error(err)
			}
		}
	})
}

// BenchmarkAnswer measures how long the sequencer takes to handle a request from another member.
func BenchmarkAnswer(b *testing.B) {
	n := benchNode(b)
	b.ReportAllocs()
	number := uint64(0)
	var frame []byte
	for b.Loop() {
		number++
		frame = sequencer.AppendRequest(frame[:0], &sequencer.Request{Incarnation: 5, Number: number, Count: 1})
		n.HandleFrame(2, frame)
	}
}
