package watch

import (
	"context"
	"fmt"

	"github.com/kvd-io/kvd/internal/base/notify"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// trialSources is how many members TryFeed tries if they reject the stream.
const trialSources = 3

// TryFeed checks that a watch on this member would receive a shard's events up to r, a recent
// response of the shard's owner, from a local replica or from another member. On failure, it also
// returns the member that should have sent the events, or 0 if that is unknown.
func (h *Hub) TryFeed(ctx context.Context, r shard.Resolved) (member uint64, err error) {
	span := r.Span.Intersect(keyspace.Users())
	if span.Empty() {
		return 0, nil
	}
	s := h.topology.Load().covering(span)[0]
	switch {
	case s.source.shard != r.Shard:
		return 0, nil
	case s.source.local, h.feeds.isOpen(s):
		return 0, h.feeds.awaitApplied(ctx, s, r.Applied)
	case !h.feeds.needed(s):
		return 0, nil
	}
	for attempt := 0; attempt < trialSources && ctx.Err() == nil; attempt++ {
		if member, err = h.feeds.pick(s, attempt); err != nil {
			return 0, err
		}
		if err = h.feeds.try(ctx, s, member, r); err == nil {
			return 0, nil
		}
	}
	if err == nil {
		err = ctx.Err()
	}
	return member, err
}

func (f *feeds) isOpen(s *segment) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.open[s] != nil
}

// awaitApplied waits until the local replica or the open feed of a segment has delivered a Raft
// index. A segment that was replaced in the meantime, or whose feed was closed, has no watches that
// could miss events.
func (f *feeds) awaitApplied(ctx context.Context, s *segment, index uint64) error {
	changed := make(chan struct{}, 1)
	t := f.hub.live.newTask(func() { notify.Wake(changed) })
	s.source.follow(t)
	defer s.source.unfollow(t)
	for {
		s.source.mu.Lock()
		applied := s.source.mu.applied
		s.source.mu.Unlock()
		if applied >= index || s.isFrozen() || !s.source.local && !f.isOpen(s) {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("watch: the events of shard %d have arrived up to index %d of %d", s.source.shard, applied, index)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// try opens a feed from a member, and waits until it has reached r. The feed covers one key, so
// that it carries almost no events.
func (f *feeds) try(ctx context.Context, s *segment, member uint64, r shard.Resolved) error {
	conn, err := f.hub.cfg.Peers.Conn(member)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	key := keyspace.Key(s.span.Start)
	stream, err := kvdpb.NewFeedClient(conn).Follow(ctx, &kvdpb.FollowRequest{Shard: r.Shard, Start: key.Start, End: key.End, From: r.Revision + 1})
	for err == nil {
		var frame *kvdpb.FollowFrame
		if frame, err = stream.Recv(); err == nil && frame.Applied >= r.Applied {
			return nil
		}
	}
	return err
}
