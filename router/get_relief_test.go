package router

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// reliefWorld has one shard. Member 1 owns it, 2 and 3 follow, and 4 and 5 have no replica.
type reliefWorld struct {
	*world
	// cpu is each member's utilization in percent. silent is a member that sends no report.
	cpu    [6]atomic.Int64
	silent atomic.Uint64
	fenced atomic.Bool
}

const reliefAuth uint64 = 7

func runReliefWorld(t *testing.T, run func(*testing.T, *reliefWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := &reliefWorld{}
		w.world = newWorldWith(t, 5, func(c *Config) {
			c.Quarantined, c.AuthOff = func(uint64) bool { return w.fenced.Load() }, func() bool { return false }
			c.Members = func() []*kvdpb.Member { return []*kvdpb.Member{{Id: 5}, {Id: 4}, {Id: 3}, {Id: 2}, {Id: 1}} }
			c.Report = func(_ context.Context, member uint64, _ *kvdpb.SectionsRequest) (*kvdpb.Sections, error) {
				if member == w.silent.Load() {
					return nil, context.DeadlineExceeded
				}
				return &kvdpb.Sections{CpuShare: float64(w.cpu[member].Load()) / 100}, nil
			}
		})
		w.edit(100, func(s *fakeShard) {
			s.desc.Replicas = s.desc.Replicas[:3]
			w.member(4).without[100], w.member(5).without[100] = true, true
			s.fail = func(_ uint64, req *shard.Request) error {
				if req.Put == nil && req.Auth != reliefAuth {
					t.Errorf("the owner got auth version %d", req.Auth)
				}
				return nil
			}
		})
		w.write(1)
		run(t, w)
	})
}

// servedBy sends a get through a gateway, and returns the member that has read the key.
func (w *reliefWorld) servedBy(gateway uint64) int {
	counts := func() [2]uint64 {
		return [2]uint64{w.member(2).router.Ranges().FollowerGets, w.member(3).router.Ranges().FollowerGets}
	}
	before := counts()
	resp, err := w.member(gateway).router.Range(context.WithValue(w.t.Context(), forwardedAuth{}, reliefAuth), &pb.RangeRequest{Key: []byte("k")})
	require.NoError(w.t, err)
	require.Equal(w.t, w.rev, resp.Kvs[0].ModRevision)
	require.Equal(w.t, w.rev, resp.Header.Revision)
	synctest.Wait()
	for i, n := range counts() {
		if n > before[i] {
			return 2 + i
		}
	}
	return 1
}

// servedAt is like servedBy, after the gateway has seen the owner at the given utilization.
func (w *reliefWorld) servedAt(percent int64, gateway uint64) int {
	w.cpu[1].Store(percent)
	time.Sleep(checkInterval)
	for range 2 + batchPause + checkGets {
		w.servedBy(gateway)
	}
	return w.servedBy(gateway)
}

func TestFollowersServeGetsWhileOwnerIsShortOfCPU(t *testing.T) {
	runReliefWorld(t, func(t *testing.T, w *reliefWorld) {
		require.Equal(t, 1, w.servedAt(70, 4))
		require.Equal(t, 2, w.servedAt(90, 4))
		require.Equal(t, 2, w.servedAt(70, 4), "the relief itself lowers the utilization")
		require.Equal(t, 1, w.servedAt(40, 4))

		require.Equal(t, 3, w.servedAt(90, 5), "each gateway has its own follower")
		w.write(1)
		require.Equal(t, 3, w.servedBy(5))
		require.Equal(t, 1, w.servedBy(5), "a write pauses the relief")

		require.Equal(t, 2, w.servedAt(90, 2))
		time.Sleep(reliefFor)
		require.Equal(t, 1, w.servedBy(2), "the relief expires")
	})
}

func TestSilentOrBusierFollowerReceivesNoGets(t *testing.T) {
	runReliefWorld(t, func(t *testing.T, w *reliefWorld) {
		w.silent.Store(2)
		w.cpu[3].Store(95)
		require.Equal(t, 1, w.servedAt(90, 4))
		require.Equal(t, 1, w.servedAt(90, 5))
		require.Equal(t, 3, w.servedAt(100, 5))
		require.Equal(t, 3, w.servedAt(90, 5))
		require.Equal(t, 1, w.servedAt(55, 5))
	})
}

func TestOwnerServesGetsThatFollowerCannotServe(t *testing.T) {
	for name, spoil := range map[string]func(*reliefWorld){
		"stale replica":   func(w *reliefWorld) { w.member(2).staleCopies = true },
		"fenced replica":  func(w *reliefWorld) { w.fenced.Store(true) },
		"removed replica": func(w *reliefWorld) { w.member(2).without[100] = true },
		"large value":     func(w *reliefWorld) { w.write(inlineReply + 1) },
		"split":           func(w *reliefWorld) { w.split("a") },
		"silent follower": (*reliefWorld).silenceFollower,
	} {
		t.Run(name, func(t *testing.T) {
			runReliefWorld(t, func(t *testing.T, w *reliefWorld) {
				require.Equal(t, 2, w.servedAt(90, 4))
				spoil(w)
				began := time.Now()
				for range 3 {
					require.Equal(t, 1, w.servedBy(4))
				}
				require.LessOrEqual(t, time.Since(began), followerTimeout, "only the first get may wait")
			})
		})
	}
}

// silenceFollower withholds the frames of member 2, which still responds to gRPC calls.
func (w *reliefWorld) silenceFollower() {
	w.member(2).keepFrames(func(uint64, []byte) bool { return true })
}

func TestStalledFollowerIsTriedLessAndLessOften(t *testing.T) {
	runReliefWorld(t, func(t *testing.T, w *reliefWorld) {
		require.Equal(t, 2, w.servedAt(90, 4))
		w.silenceFollower()
		const checks = 10
		began := time.Now()
		for range checks {
			require.Equal(t, 1, w.servedAt(90, 4))
		}
		require.LessOrEqual(t, time.Since(began)-checks*checkInterval, checks/2*followerTimeout)
	})
}

func TestShortDeadlineOrCancellationEndsReliefByStalledFollower(t *testing.T) {
	for _, canceled := range []bool{false, true} {
		runReliefWorld(t, func(t *testing.T, w *reliefWorld) {
			require.Equal(t, 2, w.servedAt(90, 4))
			w.silenceFollower()
			ctx, cancel := context.WithTimeout(context.WithValue(t.Context(), forwardedAuth{}, reliefAuth), 3*stallFrom)
			defer cancel()
			if canceled {
				time.AfterFunc(stallFrom, cancel)
			}
			_, err := w.member(4).router.Range(ctx, &pb.RangeRequest{Key: []byte("k")})
			require.True(t, canceled || err == nil, "the owner had no time left: %v", err)
			began := time.Now()
			require.Equal(t, 1, w.servedBy(4))
			require.Zero(t, time.Since(began))
		})
	}
}

func TestBusyOwnerConfirmsOneRangeUnlessAKeyInItIsBeingWritten(t *testing.T) {
	for name, c := range map[string]struct {
		percent int64
		written bool
		want    []string
	}{
		"idle":    {10, false, []string{"0 k- x- b- m-"}},
		"busy":    {90, false, []string{"4 k- b-x\x00"}},
		"written": {90, true, []string{"4 k- b-x\x00", "0 k- x- b- m-"}},
	} {
		runReliefWorld(t, func(t *testing.T, w *reliefWorld) {
			w.servedAt(c.percent, 2)
			var asked []string
			w.edit(100, func(s *fakeShard) {
				s.fail = func(_ uint64, req *shard.Request) error {
					text := fmt.Sprint(req.Gets)
					for _, op := range req.Txn.Success {
						text += fmt.Sprintf(" %s-%s", op.GetRequestRange().Key, op.GetRequestRange().RangeEnd)
					}
					asked = append(asked, text)
					if c.written && req.Gets > 0 {
						return status.Error(codes.Aborted, "a key is being written")
					}
					return nil
				}
			})
			var gets []*shard.Request
			for _, key := range []byte("kxbm") {
				gets = append(gets, &shard.Request{Range: &pb.RangeRequest{Key: []byte{key}}})
			}
			res, err := w.member(2).router.shardClient.batcher(100).confirm(t.Context(), gets, 1)
			require.NoError(t, err, name)
			require.Equal(t, w.rev, res.Revision, name)
			require.Equal(t, c.want, asked, name)
		})
	}
}

func TestGetTimesOutIfFollowerAndOwnerAreSilent(t *testing.T) {
	runReliefWorld(t, func(t *testing.T, w *reliefWorld) {
		require.Equal(t, 2, w.servedAt(90, 4))
		w.silenceFollower()
		w.member(1).keepFrames(func(uint64, []byte) bool { return true })
		began, gateway := time.Now(), w.member(4).router
		_, err := gateway.Range(context.WithValue(t.Context(), forwardedAuth{}, reliefAuth), &pb.RangeRequest{Key: []byte("k")})
		require.Error(t, err)
		require.Equal(t, gateway.shardClient.cfg.RequestTimeout, time.Since(began))
	})
}
