package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

const (
	// pinTimeout limits the total time, including retries, to get a consistent view of all shards
	// at one revision. It is long enough for a failover or a split.
	pinTimeout = 30 * time.Second
	// attemptTimeout limits a single attempt to open replicas for a snapshot.
	attemptTimeout = 5 * time.Second
	retryFirst     = 20 * time.Millisecond
	retryMax       = time.Second
	// maxConcurrentPins limits how many shards are opened (pinned) for a snapshot concurrently.
	maxConcurrentPins = 32
)

// pinned is a consistent view of all shards at one revision.
type pinned struct {
	revision, compact int64
	// sources has one reader per shard, in key order.
	sources  []source
	requests []pinRequest
	view     *clusterstate.View
	// auth holds the users and roles.
	auth *authstate.State
	// alone is set if the best surviving replicas were used, because quorum is lost. gaps then
	// lists where they may lack writes.
	alone bool
	gaps  []*kvdpb.SnapshotGap
	// defect describes how a snapshot without quorum may be incomplete (see
	// crossshard.SnapshotDefect). It is empty if no problem is known.
	defect string
	omission
}

func (p *pinned) close() {
	for _, src := range p.sources {
		if src != nil {
			src.close()
		}
	}
}

// pinAll returns a consistent view of all shards at one revision, by pinning one replica of each
// shard. It retries for up to pinTimeout. The view stays readable until ctx ends.
func (s *Saver) pinAll(ctx context.Context) (*pinned, error) {
	deadline := time.Now().Add(pinTimeout)
	for delays := timeutil.NewBackoff(retryFirst, retryMax); ; {
		if s.cfg.Alone() {
			return s.pinSurvivors(ctx)
		}
		p, err := s.tryPin(ctx)
		if err == nil {
			return p, nil
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		delay := delays.Next()
		if time.Now().Add(delay).After(deadline) {
			if s.shardLacksQuorum() {
				return s.pinSurvivors(ctx)
			}
			// Return a gRPC code that clients do not retry, because this function has already
			// retried.
			return nil, status.Errorf(codes.FailedPrecondition, "kvd: snapshot: could not read all shards at a single revision: %v",
				err)
		}
		if !timeutil.Sleep(ctx, delay) {
			return nil, ctx.Err()
		}
	}
}

func (s *Saver) tryPin(ctx context.Context) (*pinned, error) {
	attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	// Wait until this member has applied all earlier changes to users and roles, so that the
	// snapshot includes them.
	if err := s.cfg.Cluster.Barrier(attempt); err != nil {
		return nil, fmt.Errorf("get the latest members, users and roles: %w", err)
	}
	g, err := s.cfg.Cluster.Current(attempt)
	if err != nil {
		return nil, fmt.Errorf("get the current revision: %w", err)
	}
	p := &pinned{revision: g.First, compact: g.Reading.CompactRevision, view: s.cfg.Cluster.View()}
	p.auth = p.view.Auth
	live := p.view.Map.Live()
	if p.requests, err = s.resolve(attempt, p.revision, live); err != nil {
		return nil, err
	}
	for i := range p.requests {
		p.requests[i].compact = p.compact
	}
	p.sources = make([]source, len(live))
	open := errgroup.Group{}
	open.SetLimit(maxConcurrentPins)
	for i, d := range live {
		open.Go(func() (err error) {
			p.sources[i], err = s.open(ctx, attempt, d, p.requests[i])
			return err
		})
	}
	if err = open.Wait(); err == nil {
		err = p.check()
	}
	if err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

// resolve asks each shard's owner for a Raft index at which all writes up to rev are applied. The
// results are in the same order as the descriptors in live.
func (s *Saver) resolve(ctx context.Context, rev int64, live []*kvdpb.Descriptor) ([]pinRequest, error) {
	answers := s.queryOwners(ctx, rev, live)
	wants := make([]pinRequest, len(live))
	for i, d := range live {
		r, ok := answers[d.Shard]
		if !ok {
			return nil, fmt.Errorf("no owner of shard %d responded", d.Shard)
		}
		wants[i] = pinRequest{shard: d.Shard, generation: r.Generation, applied: r.Applied, revision: rev}
	}
	return wants, nil
}

// queryOwners returns, by shard, the responses of the owners that confirm all writes up to rev.
func (s *Saver) queryOwners(ctx context.Context, rev int64, shards []*kvdpb.Descriptor) map[uint64]shard.Resolved {
	ids := make([]uint64, len(shards))
	for i, d := range shards {
		ids[i] = d.Shard
	}
	var mu sync.Mutex
	answers := make(map[uint64]shard.Resolved, len(shards))
	s.cfg.Cluster.Resolve(ctx, rev, ids, func(r shard.Resolved) {
		mu.Lock()
		defer mu.Unlock()
		if r.Revision >= rev {
			answers[r.Shard] = r
		}
	})
	mu.Lock()
	defer mu.Unlock()
	return maps.Clone(answers)
}

// open pins a replica of a shard and returns a source that reads it. It prefers the local replica.
// ctx limits the lifetime of the source, and attempt limits only this call.
func (s *Saver) open(ctx, attempt context.Context, d *kvdpb.Descriptor, w pinRequest) (source, error) {
	src, err := s.openLocal(attempt, w)
	if err == nil {
		return src, nil
	}
	errs := []error{err}
	for _, r := range d.Replicas {
		if r.Member == s.cfg.Member || attempt.Err() != nil {
			continue
		}
		src, err := s.openRemote(ctx, attempt, r.Member, w, nil)
		if err == nil {
			return src, nil
		}
		errs = append(errs, fmt.Errorf("member %x: %w", r.Member, err))
	}
	return nil, fmt.Errorf("pin shard %d: %w", d.Shard, errors.Join(errs...))
}

// check verifies that the opened replicas cover the key space without gaps or overlaps, and that
// none is compacted beyond the snapshot's revision.
func (p *pinned) check() error {
	order := make([]int, len(p.sources))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int {
		return bytes.Compare(p.sources[a].span().Start, p.sources[b].span().Start)
	})
	next := keyspace.Min()
	for _, i := range order {
		span := p.sources[i].span()
		if !bytes.Equal(span.Start, next) {
			return fmt.Errorf("shard %d begins at %s, not at %s, because of a concurrent split",
				p.requests[i].shard, keyspace.Format(span.Start), keyspace.Format(next))
		}
		next = span.End
		p.compact = max(p.compact, p.sources[i].compacted())
	}
	switch {
	case !bytes.Equal(next, keyspace.Max()):
		return fmt.Errorf("the shards end at %s because of a concurrent split", keyspace.Format(next))
	case p.compact > p.revision:
		return fmt.Errorf("revision %d was compacted at %d during the save", p.revision, p.compact)
	}
	return nil
}
