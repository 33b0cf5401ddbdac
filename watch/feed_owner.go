package watch

import (
	"context"
	"errors"
	"slices"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/shard"
)

// This file chooses the member that supplies the events of a shard without a local replica.
//
// That member is the shard's owner, whenever it is known. A follower can stop applying its log
// while it stays connected, and nothing would show that its feed is silent. An owner that stops is
// replaced, and its successor tells every member. So feeds need no failure detector of their own.

// errNoPeer means that the range map lists no other member for the keys.
var errNoPeer = errors.New("watch: no other member is known to hold the keys")

// errOwnerMoved ends a call to a member that is not the shard's owner.
var errOwnerMoved = errors.New("watch: another member owns the shard")

// feedCall is a running call for the events of a shard.
type feedCall struct {
	member uint64
	cancel context.CancelCauseFunc
}

// owner returns the owner of a shard if it can supply events, and otherwise 0.
func (f *feeds) owner(shard uint64) uint64 {
	if member := f.hub.cfg.Owner(shard); !f.hub.cfg.Leaves(member) {
		return member
	}
	return 0
}

// pick chooses another member with a replica of the segment's shard, and rotates through them with
// each attempt. The owner comes first. The other voters follow, unless they are being removed or
// stopped: a replica that is being removed may be gone, and a new one may be empty.
func (f *feeds) pick(s *segment, attempt int) (member uint64, err error) {
	owner := f.owner(s.source.shard)
	for _, d := range f.hub.cfg.Map().Overlapping(s.span) {
		if d.Shard != s.source.shard {
			continue
		}
		var members, others []uint64
		if owner != 0 {
			members = append(members, owner)
		}
		for _, r := range d.Replicas {
			switch {
			case r.Member == f.hub.cfg.MemberID || r.Member == owner:
			case r.NonVoting || r.Leaving || f.hub.cfg.Leaves(r.Member):
				others = append(others, r.Member)
			default:
				members = append(members, r.Member)
			}
		}
		if members = append(members, others...); len(members) > 0 {
			return members[attempt%len(members)], nil
		}
	}
	return 0, errNoPeer
}

// beginCall returns the context for a call to a member, which ends if another member is found to
// own the shard. The caller must pass the call's result to done, which returns errOwnerMoved if
// that has ended the call.
func (f *feeds) beginCall(ctx context.Context, shard, member uint64) (_ context.Context, done func(error) error) {
	ctx, cancel := context.WithCancelCause(ctx)
	call := &feedCall{member: member, cancel: cancel}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.calls[shard] = append(f.mu.calls[shard], call)
	return ctx, func(err error) error {
		cancel(nil)
		f.mu.Lock()
		defer f.mu.Unlock()
		f.mu.calls[shard] = slices.DeleteFunc(f.mu.calls[shard], func(c *feedCall) bool { return c == call })
		if len(f.mu.calls[shard]) == 0 {
			delete(f.mu.calls, shard)
		}
		if err != nil && errors.Is(context.Cause(ctx), errOwnerMoved) {
			return errOwnerMoved
		}
		return err
	}
}

// ownerChanged ends a shard's calls to all members but its owner.
func (f *feeds) ownerChanged(shard uint64) {
	f.mu.Lock()
	calls := slices.Clone(f.mu.calls[shard])
	f.mu.Unlock()
	if len(calls) == 0 {
		return
	}
	owner := f.owner(shard)
	for _, c := range calls {
		if owner != 0 && c.member != owner {
			c.cancel(errOwnerMoved)
		}
	}
}

// seekOwner moves a new feed from member to the shard's owner. The known owner may be missing or
// outdated, or the feed may have fallen back to a follower after an error.
func (f *feeds) seekOwner(ctx context.Context, id, member uint64) {
	for {
		confirmed := false
		f.hub.cfg.Resolver.Resolve(ctx, 0, []uint64{id}, func(res shard.Resolved) { confirmed = res.Revision > 0 })
		if confirmed && f.owner(id) == member || !timeutil.Sleep(ctx, feedMaxDelay) {
			return
		}
		f.ownerChanged(id)
	}
}
