package simulation

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/traffic"
)

// maxShards is the maximum number of shards with user keys in a simulation. It is low, because each
// shard costs CPU time at every member restart.
const maxShards = 6

// operation is an administrative action, such as a split or a compaction. It may fail, because it
// runs during faults, but any change that it has started must finish.
type operation struct {
	name string
	run  func(ctx context.Context, o *operator) error
}

func (o operation) String() string { return o.name }

// operator is the context of one administrative operation, such as a split. It holds the member
// that receives the operation's requests, and the list of shards.
type operator struct {
	*round
	rng    *rand.Rand
	via    *member
	shards []*kvdpb.ShardInfo
}

var operations = []operation{
	{"split", split},
	{"merge", merge},
	{"transfer", func(ctx context.Context, o *operator) error {
		s := pick(o.rng, o.shards)
		_, err := o.via.admin().Transfer(ctx, &kvdpb.ShardTransferRequest{Id: s.Id, MemberId: pick(o.rng, s.Replicas).MemberId})
		return err
	}},
	{"move", move},
	{"rebuild", func(ctx context.Context, o *operator) error {
		s := pick(o.rng, o.shards)
		_, err := o.via.admin().Rebuild(ctx, &kvdpb.ShardRebuildRequest{Id: s.Id, MemberId: pick(o.rng, s.Replicas).MemberId})
		return err
	}},
	{"move-leader", func(ctx context.Context, o *operator) error {
		target := pick(o.rng, pick(o.rng, o.shards).Replicas).MemberId
		_, err := o.via.maintenance().MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: target})
		return err
	}},
	{"compact", compact},
	{"membership", changeMembers},
}

// startOperation starts a random one of the round's administrative operations after a delay.
func (r *round) startOperation(delay time.Duration) {
	if len(r.operations) > 0 {
		r.operate(pick(r.rng, r.operations), delay, nil)
	}
}

// operate starts an administrative operation after a delay. It sends the operation to a random
// member other than avoid.
func (r *round) operate(op operation, delay time.Duration, avoid *member) {
	o := &operator{round: r, rng: r.newRand()}
	r.operating.Go(func() {
		time.Sleep(delay)
		for _, i := range o.rng.Perm(r.initialMembers) {
			if o.via = r.members[i]; o.via == avoid {
				continue
			}
			if o.shards, _ = o.via.shards(4 * lookupTimeout); len(o.shards) == 0 {
				continue
			}
			r.Note("OPERATION %s through %s", op, o.via.Name)
			err := within(callTimeout, func(ctx context.Context) error {
				for _, f := range r.features {
					if f.accompany != nil {
						go f.accompany(ctx, r)
					}
				}
				return op.run(ctx, o)
			})
			r.Note("OPERATION %s returned %v", op, err)
			if err == nil {
				r.Counts[op.name]++
			}
			return
		}
	})
}

// compact compacts once or twice in a row, and sometimes defragments.
func compact(ctx context.Context, o *operator) (err error) {
	for range 1 + o.rng.IntN(2) {
		// Do not compact beyond the revision that the full-range watches have reached. Those
		// watches record all events for the final history check, so they must be able to resume
		// after a fault.
		revision := max(1, min(o.traffic.Seen(), o.watchers.Position())-o.rng.Int64N(10))
		request := &pb.CompactionRequest{Revision: revision, Physical: o.rng.IntN(3) > 0}
		_, err = o.newClient(o.via).Do(ctx, history.Request{Compact: request})
	}
	if o.rng.IntN(3) == 0 {
		_, err = o.via.maintenance().Defragment(ctx, &pb.DefragmentRequest{})
	}
	return err
}

func split(ctx context.Context, o *operator) error {
	if len(o.shards) >= maxShards {
		return merge(ctx, o)
	}
	_, err := o.via.admin().Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte(traffic.Key(1 + o.rng.IntN(traffic.Keys-1)))})
	return err
}

// merge merges two shards, and sometimes cancels the merge. It splits first if there is only one.
func merge(ctx context.Context, o *operator) error {
	if len(o.shards) < 2 {
		return split(ctx, o)
	}
	id, cancels := pick(o.rng, o.shards[:len(o.shards)-1]).Id, o.rng.IntN(5) == 0
	_, err := o.via.admin().Merge(ctx, &kvdpb.ShardMergeRequest{Id: id, NoWait: cancels})
	if err == nil && cancels {
		time.Sleep(between(o.rng, time.Millisecond, 200*time.Millisecond))
		_, err = o.via.admin().Cancel(ctx, &kvdpb.ShardCancelRequest{Id: id})
	}
	return err
}

func move(ctx context.Context, o *operator) error {
	list, err := o.via.cli.MemberList(ctx)
	if err != nil {
		return err
	}
	s := pick(o.rng, o.shards)
	targets := slices.DeleteFunc(list.Members, func(m *pb.Member) bool {
		return slices.ContainsFunc(s.Replicas, func(replica *kvdpb.ShardReplica) bool { return replica.MemberId == m.ID })
	})
	if len(targets) == 0 {
		return errors.New("every member has a replica")
	}
	_, err = o.via.admin().Move(ctx, &kvdpb.ShardMoveRequest{
		Id: s.Id, FromMemberId: pick(o.rng, s.Replicas).MemberId, ToMemberId: pick(o.rng, targets).ID,
	})
	return err
}

// placeOwners transfers the ownership of each shard to a random one of its replicas, if
// r.spreadOwners is set. Otherwise the sequencer's member owns all shards.
func (r *round) placeOwners() {
	if !r.spreadOwners || r.initialMembers == 1 {
		return
	}
	r.until(recoveryTimeout, "transferring shards", func(ctx context.Context) error {
		m := r.members[0]
		shards, err := m.shards(callTimeout)
		for _, s := range shards {
			_, failed := m.admin().Transfer(ctx, &kvdpb.ShardTransferRequest{Id: s.Id, MemberId: pick(r.rng, s.Replicas).MemberId})
			err = errors.Join(err, failed)
		}
		return err
	})
}
