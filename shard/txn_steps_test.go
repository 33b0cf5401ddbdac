package shard

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Concurrent decisions enter the log in revision order, whichever goroutine runs first.
func TestConcurrentCrossShardCommitsAreLoggedInRevisionOrder(t *testing.T) {
	r, seq, _ := single(t, nil)
	await(t, call(r, putReq("x", "0")))
	step := func(txn string, p *kvdpb.PartRequest) *Request {
		p.Txn, p.Epoch = []byte(txn), 1
		return &Request{Part: p}
	}
	const together = 8
	rev := int64(10)
	for round := range 200 {
		txns := make([]string, together)
		for i := range txns {
			txns[i] = fmt.Sprintf("t%d.%d", round, i)
			key := fmt.Appendf(nil, "k%d", i)
			await(t, call(r, step(txns[i], &kvdpb.PartRequest{Step: &kvdpb.PartRequest_Latch{Latch: &kvdpb.PartLatch{
				Spans: []*kvdpb.KeySpan{keySpan(key, true)},
			}}})))
			await(t, call(r, step(txns[i], &kvdpb.PartRequest{Step: &kvdpb.PartRequest_Prepare{Prepare: &kvdpb.PartPrepare{Prepared: &kvdpb.Prepared{
				Anchor: keyspace.User([]byte("zz")), Participants: []*kvdpb.KeySpan{keySpan([]byte("a"), false)},
				Effects: []*kvdpb.KeyEffect{{Key: keyspace.User(key), Version: 1}},
			}}}})))
		}
		seq.set(func() { seq.mu.last = rev + together })
		var answers []<-chan answer
		start := make(chan struct{})
		var mu sync.Mutex
		var ready, wg sync.WaitGroup
		for i, txn := range txns {
			req := step(txn, &kvdpb.PartRequest{Step: &kvdpb.PartRequest_Decide{Decide: &kvdpb.PartDecide{Revision: rev + int64(i)}}})
			ready.Add(1)
			wg.Go(func() {
				ready.Done()
				<-start
				a := call(r, req)
				mu.Lock()
				defer mu.Unlock()
				answers = append(answers, a)
			})
		}
		ready.Wait()
		close(start)
		wg.Wait()
		for _, a := range answers {
			await(t, a)
		}
		rev += together
		require.Zero(t, r.Stats().RevisionAlarms, "round %d", round)
	}
}

// An abort that arrives while the Prepare is in flight is proposed immediately. If it is repeated
// after the Prepare has applied, the log has two aborts for one transaction. The shard must release
// the transaction only once.
func TestCrossShardTransactionAbortedTwiceIsCleanedUpOnlyOnce(t *testing.T) {
	r, _, g := single(t, nil)
	step := func(p *kvdpb.PartRequest) <-chan answer {
		p.Txn, p.Epoch = []byte("t"), 1
		return call(r, &Request{Part: p})
	}
	await(t, step(&kvdpb.PartRequest{Step: &kvdpb.PartRequest_Latch{Latch: &kvdpb.PartLatch{
		Spans: []*kvdpb.KeySpan{keySpan([]byte("k"), true)},
	}}}))
	proposed := 0
	g.do(func() { g.mu.hold, proposed = true, len(g.mu.entries) })
	propose := func(p *kvdpb.PartRequest) <-chan answer {
		done := step(p)
		proposed++
		until(t, "the step is proposed", func() bool {
			g.mu.Lock()
			defer g.mu.Unlock()
			return len(g.mu.entries) >= proposed
		})
		return done
	}
	abort := func() <-chan answer {
		return propose(&kvdpb.PartRequest{Step: &kvdpb.PartRequest_Decide{Decide: &kvdpb.PartDecide{}}})
	}
	prepared := propose(&kvdpb.PartRequest{Step: &kvdpb.PartRequest_Prepare{Prepare: &kvdpb.PartPrepare{Prepared: &kvdpb.Prepared{
		Anchor: keyspace.User([]byte("z")), Effects: []*kvdpb.KeyEffect{{Key: keyspace.User([]byte("k")), Version: 1}},
	}}}})
	first := abort()
	g.do(func() { g.mu.committed = proposed - 1 })
	await(t, prepared)
	second := abort()
	g.commitAll()
	await(t, first)
	await(t, second)
	await(t, call(r, putReq("k", "v")))

	// Drain returns only if the count of admitted requests is exactly zero, so it detects a double
	// release.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, r.tenure.Load().pipeline.Drain(ctx))
}
