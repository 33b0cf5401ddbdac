package manager

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

const (
	// queryTimeout is how long a replica may take to reach the owner's applied index. After that,
	// the owner asks again with a newer index.
	queryTimeout    = 2 * time.Second
	queryRetryFirst = time.Millisecond
	queryRetryMax   = 20 * time.Millisecond
)

// peers queries the replicas on other members.
type peers struct {
	// status is Config.QueryReplica.
	status func(ctx context.Context, member, shard uint64) (*kvdpb.ReplicaStatus, error)
	// timeout is queryTimeout, adapted to the election timeout.
	timeout time.Duration
}

// query reports whether another replica has caught up with the owner's current applied index.
func (p peers) query(ctx context.Context, owner *shard.Replica, r *kvdpb.Replica) progress {
	applied, _ := owner.Applied()
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	return p.reaches(ctx, owner.Shard(), r, applied)
}

// reaches waits until a replica has applied a raft index.
func (p peers) reaches(ctx context.Context, id uint64, r *kvdpb.Replica, index uint64) progress {
	delay := timeutil.NewBackoff(queryRetryFirst, queryRetryMax)
	for {
		status, err := p.status(ctx, r.Member, id)
		switch {
		case err != nil:
			return behind // the member is down, or has not started its replica yet
		case status.GetReplica() != r.Replica:
			return behind // the member still runs its previous replica
		case status.GetPhase() == string(shard.PhaseUnfed):
			return unfed
		case status.GetAppliedIndex() >= index:
			return caughtUp
		}
		if !delay.Wait(ctx) {
			return behind
		}
	}
}

// applies waits until a replica reaches an index or ctx ends, and returns its applied index.
func (p peers) applies(ctx context.Context, id uint64, r *kvdpb.Replica, index uint64) (applied uint64) {
	delay := timeutil.NewBackoff(queryRetryFirst, queryRetryMax)
	for {
		status, err := p.status(ctx, r.Member, id)
		if err != nil || status.GetReplica() != r.Replica {
			return applied
		}
		if applied = status.GetAppliedIndex(); applied >= index {
			return applied
		}
		if !delay.Wait(ctx) {
			return applied
		}
	}
}

// reportsDamage reports whether another member says that its replica of a shard is corrupt.
func (p peers) reportsDamage(ctx context.Context, id, member uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	status, err := p.status(ctx, member, id)
	return err == nil && status.GetDamaged()
}
