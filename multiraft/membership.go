package multiraft

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"
)

// Membership lists the replicas of a Raft group. The next membership change must pass
// ConfigChangeID, to prove that it is based on this membership.
type Membership struct {
	ConfigChangeID uint64
	// Voters and NonVoting map each replica's ID to the ID of the member that hosts the replica.
	Voters, NonVoting map[uint64]uint64
	// Removed holds the IDs of removed replicas, which can never be used again.
	Removed map[uint64]struct{}
}

// Membership returns the membership as of a linearizable read.
func (h *Host) Membership(ctx context.Context, shard uint64) (Membership, error) {
	var m *dragonboat.Membership
	err := h.await(ctx, func(ctx context.Context) (err error) {
		m, err = h.readMembership(ctx, shard)
		return err
	})
	if err != nil {
		return Membership{}, err
	}
	out := Membership{ConfigChangeID: m.ConfigChangeID, Removed: m.Removed}
	if out.Voters, err = members(m.Nodes); err != nil {
		return Membership{}, err
	}
	if out.NonVoting, err = members(m.NonVotings); err != nil {
		return Membership{}, err
	}
	return out, nil
}

// KnownVoters maps the voting replicas of a shard to their members. It uses the membership that the
// local replica has applied, without a linearizable read. It returns nil if there is no local
// replica, or if the replica has not started yet.
func (h *Host) KnownVoters(shard uint64) (map[uint64]uint64, error) {
	if err := h.enter(); err != nil {
		return nil, err
	}
	defer h.leave()
	if addresses := h.voters.of(h.nh, shard); addresses != nil {
		return members(addresses)
	}
	return nil, nil
}

// voterCache caches the voters of all groups, because Dragonboat can only list all groups at once.
// Without the cache, n callers would cost n² work.
type voterCache struct {
	sync.Mutex
	until     time.Time
	addresses map[uint64]map[uint64]string
}

// cacheTimePerGroup, multiplied by the number of Raft groups, is how long the cached voters stay
// valid.
const cacheTimePerGroup = 20 * time.Microsecond

func (l *voterCache) of(nh *dragonboat.NodeHost, shard uint64) map[uint64]string {
	l.Lock()
	defer l.Unlock()
	if !time.Now().Before(l.until) {
		all := nh.GetNodeHostInfo(dragonboat.NodeHostInfoOption{SkipLogInfo: true}).ShardInfoList
		l.addresses = make(map[uint64]map[uint64]string, len(all))
		for _, s := range all {
			if !s.Pending {
				l.addresses[s.ShardID] = s.Replicas
			}
		}
		l.until = time.Now().Add(time.Duration(len(all)) * cacheTimePerGroup)
	}
	return l.addresses[shard]
}

// readMembership reads a group's membership linearizably. It retries after a timeout, because Raft
// silently drops the read when the leader changes.
func (h *Host) readMembership(ctx context.Context, shard uint64) (*dragonboat.Membership, error) {
	r := h.replica(shard)
	if r == nil {
		return nil, dragonboat.ErrShardNotFound
	}
	for {
		once, cancel := context.WithTimeout(ctx, h.cfg.Election)
		m, err := submit(r, growReads, func() (*dragonboat.Membership, error) { return h.nh.SyncGetShardMembership(once, shard) })
		cancel()
		if err == nil || ctx.Err() != nil || !errors.Is(err, dragonboat.ErrTimeout) {
			return m, err
		}
	}
}

func members(addresses map[uint64]string) (map[uint64]uint64, error) {
	all := make(map[uint64]uint64, len(addresses))
	for replica, addr := range addresses {
		member, ok := parseAddress(addr)
		if !ok {
			return nil, fmt.Errorf("multiraft: replica %d has the address %q", replica, addr)
		}
		all[replica] = member
	}
	return all, nil
}

// AddReplica adds a voting replica, or promotes a non-voting one. configChangeID comes from
// Membership. ErrRejected means that configChangeID is outdated or that the change is invalid.
// After any other error, the change may have been applied.
func (h *Host) AddReplica(ctx context.Context, shard, replica, member, configChangeID uint64) error {
	return h.await(ctx, func(ctx context.Context) error {
		return h.nh.SyncRequestAddReplica(ctx, shard, replica, address(member), configChangeID)
	})
}

// AddNonVoting is like AddReplica, for a replica that receives the log but does not vote.
func (h *Host) AddNonVoting(ctx context.Context, shard, replica, member, configChangeID uint64) error {
	return h.await(ctx, func(ctx context.Context) error {
		return h.nh.SyncRequestAddNonVoting(ctx, shard, replica, address(member), configChangeID)
	})
}

// RemoveReplica permanently removes a replica. It uses configChangeID and reports errors as
// AddReplica does.
func (h *Host) RemoveReplica(ctx context.Context, shard, replica, configChangeID uint64) error {
	return h.await(ctx, func(ctx context.Context) error {
		return h.nh.SyncRequestDeleteReplica(ctx, shard, replica, configChangeID)
	})
}
