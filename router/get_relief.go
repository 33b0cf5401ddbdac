package router

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
)

// This file takes gets off an owner that is short of CPU. See the package documentation.

const (
	// Relief starts when the owner uses reliefFrom of its CPUs, and ends below reliefUntil.
	reliefFrom  = pressure.BusyPercent / 100.0
	reliefUntil = 0.5
	// It also ends if the follower's utilization exceeds the owner's by maxFollowerExcess.
	maxFollowerExcess = reliefFrom - reliefUntil
	// A member asks the owner after checkGets gets, and at most once per checkInterval. The answer
	// is valid for reliefFor.
	checkGets     = 256
	checkInterval = 2 * time.Second
	reliefFor     = 3 * checkInterval
	// followerTimeout is how long a get waits for a follower before it goes to the owner.
	followerTimeout = 500 * time.Millisecond
	// A get that fails after stallFrom counts as a stall, even if its client has canceled it. Each
	// further stall doubles the time until the next check, up to maxCheckInterval.
	stallFrom        = 100 * time.Millisecond
	maxCheckInterval = time.Minute
)

// relief is a getBatcher's knowledge of its owner's load. Times are those of timeutil.MonoNow.
type relief struct {
	// owner needs relief until the given time. follower is the member that serves the gets instead.
	owner, follower uint64
	until           int64
	// gets counts the gets since the last check.
	gets      int
	nextCheck int64
	// stalls counts the consecutive periods of relief that a stall has ended.
	stalls int
}

// followerLocked returns the member that should serve a get in place of owner, or 0.
func (b *getBatcher) followerLocked(d *kvdpb.Descriptor, owner uint64) uint64 {
	r, now := &b.mu.relief, timeutil.MonoNow()
	active := r.owner == owner && now < r.until
	if r.gets++; r.gets >= checkGets && now >= r.nextCheck {
		r.gets, r.nextCheck = 0, timeutil.MonoAfter(checkInterval)
		if active {
			r.stalls = 0
		}
		b.sc.tasks.run(func(ctx context.Context) { b.checkOwner(ctx, d, owner, active) })
	}
	if !active {
		return 0
	}
	return r.follower
}

// relieving reports whether owner has recently reported that it is short of CPU.
func (b *getBatcher) relieving(owner uint64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.relief.owner == owner && timeutil.MonoNow() < b.mu.relief.until
}

// checkOwner starts, extends or ends the relief. If a member does not respond, the relief expires.
func (b *getBatcher) checkOwner(ctx context.Context, d *kvdpb.Descriptor, owner uint64, active bool) {
	ctx, cancel := context.WithTimeout(ctx, checkInterval)
	defer cancel()
	share, ok := b.sc.cpuShareOf(ctx, owner)
	if !ok {
		return
	}
	follower := b.sc.chooseFollower(d, owner)
	needed := follower != 0 && (share >= reliefFrom || active && share >= reliefUntil)
	if needed && follower != b.sc.cfg.Member {
		other, ok := b.sc.cpuShareOf(ctx, follower)
		excess := other - share
		needed = ok && (excess < 0 || active && excess < maxFollowerExcess)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	r := &b.mu.relief
	r.until = 0
	if needed {
		r.owner, r.follower, r.until = owner, follower, timeutil.MonoAfter(reliefFor)
	}
}

// cpuShareOf returns the part of its CPUs that another member uses, if that member responds.
func (sc *shardClient) cpuShareOf(ctx context.Context, member uint64) (share float64, ok bool) {
	report, err := sc.cfg.Report(ctx, member, &kvdpb.SectionsRequest{CpuShare: true})
	return report.GetCpuShare(), err == nil
}

// chooseFollower returns this member if it has a replica of the shard. The other members divide the
// followers evenly among themselves, so that each follower gets large batches from few connections.
// The result is 0 if there is no follower.
func (sc *shardClient) chooseFollower(d *kvdpb.Descriptor, owner uint64) uint64 {
	if d.ReplicaOn(sc.cfg.Member) != nil {
		return sc.cfg.Member
	}
	followers := sc.others(d, owner)
	if len(followers) == 0 {
		return 0
	}
	slices.Sort(followers)
	rank := d.Shard
	for _, m := range sc.cfg.Members() {
		if m.Id < sc.cfg.Member && d.ReplicaOn(m.Id) == nil {
			rank++
		}
	}
	return followers[rank%uint64(len(followers))]
}

// requestFollower sends a get to a follower on another member. It returns errForward after any
// failure.
func (b *getBatcher) requestFollower(ctx context.Context, f *flight, q *op, follower uint64) (result, error) {
	// The attempt borrows the request's timer. After a failure, the timer gets the remaining time.
	began := time.Now()
	f.startTimer(min(timeutil.ScaleTimeout(followerTimeout, b.sc.cfg.Election), b.sc.remaining(ctx, f)/2))
	res, err := b.sc.tryRemote(ctx, f, &op{kind: link.OpRange, rng: q.rng, raw: q.raw, toFollower: true}, b.shard, follower)
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil {
		f.timer.Reset(b.sc.cfg.RequestTimeout - time.Since(f.began))
		b.mu.relief.noteFailure(err, time.Since(began))
		return result{}, errForward
	}
	b.noteAppliedLocked(res.Applied)
	return res, nil
}

// noteFailure ends the relief after a follower has failed to serve a get.
func (r *relief) noteFailure(err error, took time.Duration) {
	switch {
	case took >= stallFrom && r.until != 0:
		r.until, r.nextCheck = 0, timeutil.MonoAfter(timeutil.BackoffDelay(checkInterval, maxCheckInterval, r.stalls))
		r.stalls++
	case !errors.Is(err, context.Canceled):
		r.until = 0
	}
}

// relievingBatcher adds gets to a getBatcher's batches while the owner is short of CPU.
type relievingBatcher struct{ *getBatcher }

// Do implements executor.
func (b relievingBatcher) Do(req *shard.Request) { b.add(req, true) }

// followerExecutor returns the executor of a get that another member has addressed to a follower.
func (sc *shardClient) followerExecutor(id uint64, req *shard.Request) (_ executor, ok bool) {
	if _, here := sc.cfg.Replicas.Replica(id); !here || req.Range == nil || !fitsBatch(req.Range) {
		return nil, false
	}
	return relievingBatcher{sc.batcher(id)}, true
}
