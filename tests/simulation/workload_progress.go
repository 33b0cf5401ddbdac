package simulation

import (
	"context"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/traffic"
)

// followProgress keeps a stream with only idle watches open on each member, to check progress
// notifications. The recorded watches are not enough for that: they share their streams with busy
// watches, whose events hide most bugs in progress notifications.
func followProgress(r *round) {
	for _, m := range r.gateways() {
		rng := r.newRand()
		go func() {
			for !r.stopped() {
				r.watchIdleKeys(m, rng)
				time.Sleep(200 * time.Millisecond)
			}
		}()
	}
}

// watchIdleKeys checks that a watch's progress revision never decreases, until the stream ends.
func (r *round) watchIdleKeys(m *member, rng *rand.Rand) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	stream, err := pb.NewWatchClient(m.cli.ActiveConnection()).Watch(ctx)
	if err != nil {
		return
	}
	go func() {
		// Ignore send errors, because a failed send also makes Recv fail.
		for _, k := range []int{0, rng.IntN(traffic.Keys), traffic.Keys - 1} {
			create := &pb.WatchCreateRequest{Key: []byte(traffic.Key(k) + "/idle"), ProgressNotify: true}
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
		}
		for ctx.Err() == nil && !r.stopped() {
			time.Sleep(between(rng, 50*time.Millisecond, time.Second))
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
		}
	}()
	told := map[int64]int64{}
	for {
		resp, err := stream.Recv()
		if err != nil || resp.Canceled {
			return
		}
		if resp.Created {
			told[resp.WatchId] = 0
			continue
		}
		for id, last := range told {
			if resp.WatchId != id && resp.WatchId != clientv3.InvalidWatchID {
				continue
			}
			if told[id] = resp.Header.Revision; told[id] < last {
				r.Fail("a watch on %s is not bookmarkable: a progress notification of %d came after one of %d", m.Name, told[id], last)
			}
		}
		r.Counts["progress notifications"]++
	}
}
