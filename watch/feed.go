package watch

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

const (
	// localReplicaWait is how long a member waits for a replica that is assigned to it but does not
	// exist yet, before it streams the shard's events from another member.
	localReplicaWait = 3 * time.Second
	// feedMinDelay and feedMaxDelay bound the backoff after a stream of events from another member
	// (a feed) has failed. The delay grows by only 25% per attempt, because the replica may appear
	// at any moment, as after a split, and watches are waiting.
	feedMinDelay = 50 * time.Millisecond
	feedMaxDelay = 2 * time.Second
)

// feeds manages the gRPC streams (feeds) through which this member receives the events of watched
// key ranges that have no local replica. All watches of a segment share one feed. A broken feed
// resumes at the revision that it had reached, possibly from another member.
type feeds struct {
	hub *Hub
	mu  struct {
		sync.Mutex
		open map[*segment]*feed
		// calls holds the running calls to other members, by shard.
		calls map[uint64][]*feedCall
	}
}

type feed struct {
	refs   int
	cancel context.CancelFunc
}

func (f *feeds) init(h *Hub) {
	f.hub = h
	f.mu.open, f.mu.calls = map[*segment]*feed{}, map[uint64][]*feedCall{}
}

// want adds a reference to the stream (feed) that brings a segment's events from another member,
// and starts the stream if necessary. It does nothing for a segment with a local replica. unwant
// drops the reference.
func (f *feeds) want(s *segment) {
	if !f.needed(s) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if fd := f.mu.open[s]; fd != nil {
		fd.refs++
		return
	}
	ctx, cancel := context.WithCancel(f.hub.ctx)
	f.mu.open[s] = &feed{refs: 1, cancel: cancel}
	f.hub.spawn(func() { f.run(ctx, s) })
}

func (f *feeds) unwant(s *segment) {
	if !f.needed(s) {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	fd := f.mu.open[s]
	if fd == nil {
		return
	}
	if fd.refs--; fd.refs == 0 {
		fd.cancel()
		delete(f.mu.open, s)
	}
}

func (f *feeds) needed(s *segment) bool {
	return !s.source.local && s.source.shard != 0 && f.hub.cfg.Peers != nil
}

// dropFrozen cancels the event streams from other members for the given segments, which a topology
// change has replaced.
func (f *feeds) dropFrozen(ended map[*segment]contents) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for s := range ended {
		if fd := f.mu.open[s]; fd != nil {
			fd.cancel()
			delete(f.mu.open, s)
		}
	}
}

// run streams a segment's events from another member, and reconnects after each failure, until ctx
// ends.
func (f *feeds) run(ctx context.Context, s *segment) {
	delay := feedMinDelay
	for waited := time.Duration(0); f.isReplica(s) && waited < localReplicaWait; waited += feedMinDelay {
		if !timeutil.Sleep(ctx, feedMinDelay) {
			return
		}
	}
	for attempt := 0; ctx.Err() == nil; attempt++ {
		began := time.Now()
		member, err := f.pick(s, attempt)
		if err == nil {
			err = f.follow(ctx, s, member)
		}
		if ctx.Err() != nil {
			return
		}
		if errors.Is(err, errOwnerMoved) {
			attempt = -1 // start again with the new owner
			continue
		}
		if time.Since(began) > feedMaxDelay {
			delay = feedMinDelay
		}
		f.hub.log.Debug("a watch feed ended; following again", zap.Uint64("shard", s.source.shard),
			zap.Uint64("member", member), zap.Int64("from-revision", s.resolved()+1), zap.Error(err))
		// The keys may have moved to another shard.
		f.hub.MapChanged()
		if !timeutil.Sleep(ctx, delay) {
			return
		}
		delay = min(delay+delay/4, feedMaxDelay)
	}
}

// isReplica reports whether the cluster's shard map lists this member as a replica for the
// segment's keys. A replica that is being removed does not count, because its data is deleted
// before the map stops listing it.
func (f *feeds) isReplica(s *segment) bool {
	return slices.ContainsFunc(f.hub.cfg.Map().Overlapping(s.span), f.hub.holds)
}

// holds reports whether the descriptor assigns a usable replica of the shard to this member: one
// that is not being removed and has not diverged (Config.Quarantined).
func (h *Hub) holds(d *kvdpb.Descriptor) bool {
	return !h.cfg.Quarantined(d.Shard) && slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool { return r.Member == h.cfg.MemberID && !r.Leaving })
}

// follow streams a segment's events from the given member, and adds them to the segment, until the
// stream ends.
func (f *feeds) follow(ctx context.Context, s *segment, member uint64) (err error) {
	conn, err := f.hub.cfg.Peers.Conn(member)
	if err != nil {
		return err
	}
	ctx, done := f.beginCall(ctx, s.source.shard, member)
	defer func() { err = done(err) }()
	f.hub.spawn(func() { f.seekOwner(ctx, s.source.shard, member) })
	stream, err := kvdpb.NewFeedClient(conn).Follow(ctx, &kvdpb.FollowRequest{
		Shard: s.source.shard, Start: s.span.Start, End: s.span.End, From: s.resolved() + 1,
	})
	if err != nil {
		return err
	}
	for first := true; ; first = false {
		frame, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := f.take(ctx, s, frame, first); err != nil {
			return err
		}
	}
}

// take adds the events and the resolved revision in one message from another member to the segment.
// It rejects a message that contradicts the segment's state.
func (f *feeds) take(ctx context.Context, s *segment, frame *kvdpb.FollowFrame, first bool) error {
	entries, err := entriesFromFeed(frame.Events, s.span, false)
	if err != nil {
		return err
	}
	src := s.source
	src.mu.Lock()
	defer src.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err // a newer feed may already supply the segment
	}
	if s.isFrozen() {
		// The segment would drop the events, so their revisions must not count as complete.
		return errMoved
	}
	if first {
		// This is the first message of a new stream, so discard the state from the previous stream.
		// The new sender may have applied fewer Raft entries than the previous sender, or have a
		// different generation of the shard's descriptor.
		src.mu.generation, src.mu.applied, src.mu.span = frame.Generation, frame.Applied, s.span
		src.mu.responses = nil
		s.wake() // groups that were waiting for a discarded response must query the owner again
	}
	if frame.Generation != src.mu.generation {
		return fmt.Errorf("watch: the feed of shard %d changed from generation %d to %d", src.shard, src.mu.generation, frame.Generation)
	}
	if frame.Jump {
		s.jump(frame.Resolved)
	}
	if err := s.append(entries, int(f.hub.ringLimit.Load())); err != nil {
		return err
	}
	if len(entries) > 0 {
		f.hub.revisions.noteEntries(entries)
		s.wake()
	}
	s.credit(frame.Resolved)
	f.hub.saw(frame.Resolved)
	src.reachLocked(frame.Applied)
	return nil
}

// read reads past events from another member that has a replica. It makes up to three attempts.
func (f *feeds) read(ctx context.Context, s *segment, q historyQuery) ([]*entry, int64, error) {
	if !f.needed(s) {
		return nil, q.from, ErrNoReplica
	}
	var last error
	for attempt := 0; attempt < 3; attempt++ {
		member, err := f.pick(s, attempt)
		if err != nil {
			return nil, q.from, err
		}
		entries, next, err := f.readFrom(ctx, member, s, q)
		if err == nil || errors.Is(err, mvcc.ErrCompacted) || ctx.Err() != nil {
			return entries, next, err
		}
		last = err
		if errors.Is(err, errOwnerMoved) {
			attempt = -1 // start again with the new owner
		}
	}
	return nil, q.from, last
}

func (f *feeds) readFrom(ctx context.Context, member uint64, s *segment, q historyQuery) (entries []*entry, next int64, err error) {
	span, from, to := q.span, q.from, q.to
	conn, err := f.hub.cfg.Peers.Conn(member)
	if err != nil {
		return nil, from, err
	}
	ctx, done := f.beginCall(ctx, s.source.shard, member)
	defer func() { err = done(err) }()
	stream, err := kvdpb.NewFeedClient(conn).Read(ctx, &kvdpb.FeedReadRequest{
		Shard: s.source.shard, Start: span.Start, End: span.End, From: from, To: to, MaxBytes: uint64(max(q.maxBytes, 0)), OmitPrev: q.omitPrev,
	})
	if err != nil {
		return nil, from, err
	}
	for {
		chunk, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil, from, fmt.Errorf("watch: member %016x broke off the history of %v", member, span)
		}
		if err != nil {
			return nil, from, err
		}
		if chunk.CompactRevision > 0 {
			return nil, from, &mvcc.CompactedError{CompactRevision: chunk.CompactRevision}
		}
		es, err := entriesFromFeed(chunk.Events, span, q.omitPrev)
		if err != nil {
			return nil, from, err
		}
		if entries, err = appendOrdered(entries, es, from, to); err != nil {
			return nil, from, err
		}
		if chunk.Next != 0 {
			if chunk.Next < from || (len(entries) > 0 && chunk.Next <= entries[len(entries)-1].rev) {
				return nil, from, fmt.Errorf("watch: member %016x ends the history of %v at revision %d", member, span, chunk.Next)
			}
			return entries, min(chunk.Next, to+1), nil
		}
	}
}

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
	t := f.hub.live.newTask(func() { syncutil.Wake(changed) })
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
