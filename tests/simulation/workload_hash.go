package simulation

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// hashDuringOperation repeatedly requests the hash of one revision from the members.
func hashDuringOperation(ctx context.Context, r *round) {
	rng, revision := r.newRand(), max(1, r.traffic.Seen())
	for pause := time.Millisecond; ctx.Err() == nil; pause += pause / 6 {
		m := pick(rng, r.gateways())
		go func() {
			_ = within(callTimeout, func(ctx context.Context) error { return r.checkHash(ctx, m, revision) })
		}()
		time.Sleep(pause)
	}
}

// checkHash requests a member's hash of a revision, and fails the round if any member has returned
// a different hash for that revision before.
func (r *round) checkHash(ctx context.Context, m *member, revision int64) error {
	h, err := m.maintenance().HashKV(ctx, &pb.HashKVRequest{Revision: revision})
	if err != nil {
		return err
	}
	if earlier, ok := r.hashes[revision]; ok && earlier != h.Hash {
		r.Fail("HashKV of revision %d returned %d through %s, and %d earlier", revision, h.Hash, m.Name, earlier)
	}
	r.hashes[revision] = h.Hash
	r.Counts["hashes"]++
	return nil
}
