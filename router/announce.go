package router

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
)

// This file tells all members of a shard's new owner. The package documentation has the rules.

const (
	// writeGrace is how long a write still waits for an owner that has lost its shard in a
	// failover.
	writeGrace = time.Second
	// maxAnnounced limits the claims in one message.
	maxAnnounced = 4096
	// placementGroup is the ID of the group whose owner is the sequencer.
	placementGroup = 1
)

// Claimed announces that this member has claimed a shard or the placement group. It does not block.
func (r *Router) Claimed(claim *kvdpb.AnnouncedClaim) {
	r.announcer.queue(r.cfg.Member, claim)
	for _, m := range r.cfg.Members() {
		if m.Id != r.cfg.Member {
			r.announcer.queue(m.Id, claim)
		}
	}
}

// Owner returns the last known owner of a shard, if that is another member and it is connected.
// Otherwise it returns 0.
func (r *Router) Owner(shard uint64) (member uint64) {
	own, _, _ := r.shardClient.owner(shard)
	if own.member == 0 || own.member == r.cfg.Member || !r.cfg.Connected(own.member) {
		return 0
	}
	return own.member
}

// announcer sends this member's claims to the members, and receives theirs. It implements
// kvdpb.OwnersServer.
type announcer struct {
	kvdpb.UnimplementedOwnersServer
	sc *shardClient

	mu sync.Mutex
	// unsent holds the claims that wait for each member. A member has an entry while a goroutine
	// sends to it. That goroutine empties the entry at least once per request timeout.
	unsent map[uint64][]*kvdpb.AnnouncedClaim
}

// catchUp announces this member's shards to a member that has just connected, and so may have
// missed claims. It leaves out the shards whose log the member receives.
func (a *announcer) catchUp(member uint64) {
	cfg := a.sc.cfg
	for _, d := range cfg.Placement.Map().Live() {
		if rep, ok := cfg.Replicas.Replica(d.Shard); ok && d.ReplicaOn(member) == nil {
			if owner, epoch := rep.Owner(); owner == cfg.Member {
				a.queue(member, &kvdpb.AnnouncedClaim{Shard: d.Shard, Epoch: epoch})
			}
		}
	}
}

func (a *announcer) queue(member uint64, claim *kvdpb.AnnouncedClaim) {
	a.mu.Lock()
	defer a.mu.Unlock()
	claims, sending := a.unsent[member]
	a.unsent[member] = append(claims, claim)
	if !sending {
		a.sc.tasks.run(func(ctx context.Context) { a.send(ctx, member) })
	}
}

func (a *announcer) take(member uint64) []*kvdpb.AnnouncedClaim {
	a.mu.Lock()
	defer a.mu.Unlock()
	claims := a.unsent[member]
	a.unsent[member] = nil
	if len(claims) == 0 {
		delete(a.unsent, member)
	}
	return claims
}

func (a *announcer) send(ctx context.Context, member uint64) {
	for claims := a.take(member); len(claims) > 0; claims = a.take(member) {
		bounded, cancel := context.WithTimeout(ctx, a.sc.cfg.RequestTimeout)
		for some := range slices.Chunk(claims, maxAnnounced) {
			a.deliver(bounded, member, &kvdpb.AnnounceRequest{Owner: a.sc.cfg.Member, Claims: some})
		}
		cancel()
	}
}

// deliver repeats an announcement until the member has received it or ctx ends. It gives up on a
// tenant member that is not running, because that member will start without any known owner.
func (a *announcer) deliver(ctx context.Context, member uint64, req *kvdpb.AnnounceRequest) {
	cfg := a.sc.cfg
	if member == cfg.Member {
		a.learn(req)
		return
	}
	delay := timeutil.NewBackoff(minProbeDelay, maxIdleWait)
	for cfg.Mesh.WaitConnected(ctx, member, peer.ChannelRequest) == nil && cfg.Connected(member) {
		conn, err := cfg.RequestConn(member)
		if err == nil {
			_, err = kvdpb.NewOwnersClient(conn).Announce(ctx, req)
		}
		if err == nil || status.Code(err) == codes.Unimplemented || !delay.Wait(ctx) {
			return
		}
	}
}

// Announce implements kvdpb.OwnersServer.
func (a *announcer) Announce(_ context.Context, req *kvdpb.AnnounceRequest) (*kvdpb.AnnounceResponse, error) {
	if req.Owner == 0 {
		return nil, status.Error(codes.InvalidArgument, "kvd: the announcement names no owner")
	}
	a.learn(req)
	return &kvdpb.AnnounceResponse{}, nil
}

// learn records the new owner of shards, and then ends what depended on the previous owners. In
// that order, a call that is ended goes straight to the new owner.
func (a *announcer) learn(req *kvdpb.AnnounceRequest) {
	sc := a.sc
	sc.routes.learnClaims(req.Owner, req.Claims)
	lost := map[uint64]map[uint64]bool{}
	for _, c := range req.Claims {
		if c.Shard == placementGroup {
			sc.cfg.SequencerClaimed(req.Owner, c.Epoch)
		} else {
			sc.cfg.Superseded(c)
			sc.waits.served(queue{shard: c.Shard})
		}
		if own, _, _ := sc.owner(c.Shard); c.Failed != 0 && own.member != c.Failed {
			if lost[c.Failed] == nil {
				lost[c.Failed] = map[uint64]bool{}
			}
			lost[c.Failed][c.Shard] = true
		}
	}
	for member, shards := range lost {
		// Transactions wait for the sequencer's member, or for the owner of all their shards.
		shards[link.NoShard] = sc.cfg.SequencerMember() != member
		if l := sc.links.All()[member]; l != nil {
			l.Abandon(shards, timeutil.ScaleTimeout(writeGrace, sc.cfg.Election))
		}
	}
}
