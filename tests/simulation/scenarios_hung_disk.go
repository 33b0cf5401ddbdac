package simulation

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// repairHungDisk checks that a member whose disk hangs loses its replicas and tenant members, and
// receives no new ones. A slow disk and a brief hang must change nothing.
func repairHungDisk(s *spread) {
	const repairAfter = 20 * time.Second
	s.changeSetting("balance-replicas", "off")
	s.changeSetting("repair-after-seconds", fmt.Sprint(repairAfter.Seconds()))
	s.awaitService(s.members)
	hosts, shard := s.createTenantAt(s.members[0], "first"), s.firstShard(s.members[0])
	victim := s.members[slices.IndexFunc(s.members, func(m *member) bool { return slices.Contains(hosts, m.Name) && replicaOn(shard, m) != nil })]
	via, victimID := s.others(victim)[0], s.memberID(victim)
	write := func(duration time.Duration) {
		for end := s.Now() + duration; s.Now() < end; time.Sleep(time.Second) {
			s.until(recoveryTimeout, "a put", func(ctx context.Context) error {
				_, err := via.cli.Do(ctx, clientv3.OpPut(firstShardKey, "v"))
				return err
			})
		}
	}

	s.Note("FAULT the disk of %s is slow, and then hangs briefly", victim.Name)
	victim.MinSyncTime = 4 * time.Second
	write(repairAfter * 3 / 2)
	victim.MinSyncTime = 0
	write(5 * time.Second)
	victim.HangDisk()
	write(repairAfter / 3)
	victim.ReleaseDisk()
	write(repairAfter)
	if replicaOn(s.firstShard(via), victim).GetReplicaId() != replicaOn(shard, victim).ReplicaId || s.tenantsLeft(via, victim) == nil {
		s.Fail("a disk that works again was repaired")
	}

	s.Note("FAULT the disk of %s hangs", victim.Name)
	victim.HangDisk()
	write(8 * time.Second)
	s.must("a linearizable read at the member whose disk hangs", func(ctx context.Context) error { return errorOf(victim.cli.Get(ctx, firstShardKey)) })
	if hosts := s.createTenantAt(via, "second"); slices.Contains(hosts, victim.Name) {
		s.Fail("a new tenant has a member on a hung disk")
	}
	s.must("a split", func(ctx context.Context) error {
		_, err := via.admin().Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte(firstShardKey)})
		return err
	})
	s.until(completionTimeout, "the hung disk is repaired", func(context.Context) error { return shardsLeft(via, victim, 3) })
	s.until(completionTimeout, "the tenants leave the hung disk", func(context.Context) error { return s.tenantsLeft(via, victim) })
	shard = s.firstShard(via)
	err := within(callTimeout, func(ctx context.Context) error {
		_, err := via.admin().Move(ctx, &kvdpb.ShardMoveRequest{Id: shard.Id, FromMemberId: shard.Replicas[0].MemberId, ToMemberId: victimID})
		return err
	})
	if err == nil || !strings.Contains(err.Error(), "its disk hangs") {
		s.Fail("a move to a hung disk returns %v", err)
	}
	victim.ReleaseDisk()
	s.awaitService(s.members)

	// No member has reported this hang yet when the scheduler chooses the surplus replica.
	s.changeSetting("repair-after-seconds", "600")
	leader := s.sequencer()
	victim = pick(s.rng, slices.DeleteFunc(s.others(leader), func(m *member) bool { return replicaOn(shard, m) == nil }))
	victim.HangDisk()
	s.must("lowering the replica count", func(ctx context.Context) error {
		_, err := leader.admin().ChangeSetting(ctx, &kvdpb.ChangeSettingRequest{Name: "replicas", Value: "2"})
		return err
	})
	s.until(recoveryTimeout, "the surplus replicas on the hung disk are removed", func(context.Context) error { return shardsLeft(leader, victim, 2) })
}

// createTenantAt creates a tenant, and returns the names of its hosts.
func (s *spread) createTenantAt(via *member, name string) (hosts []string) {
	s.must("creating a tenant", func(ctx context.Context) error {
		created, err := via.tenantAdmin().Create(ctx, &kvdpb.TenantCreateRequest{Name: name})
		for _, seat := range created.GetTenant().GetSeats() {
			hosts = append(hosts, seat.HostName)
		}
		return err
	})
	if len(hosts) != 3 {
		s.Fail("tenant %s has the hosts %v", name, hosts)
	}
	return hosts
}

// tenantsLeft returns an error unless all tenants have three settled members, on other hosts.
func (s *spread) tenantsLeft(via, host *member) error {
	var list *kvdpb.TenantListResponse
	s.until(recoveryTimeout, "the tenants are listed", func(ctx context.Context) (err error) {
		list, err = via.tenantAdmin().List(ctx, &kvdpb.TenantListRequest{})
		return err
	})
	for _, t := range list.Tenants {
		for _, seat := range t.Seats {
			if len(t.Seats) != 3 || seat.State != kvdpb.Seat_SEATED || seat.HostName == host.Name {
				return fmt.Errorf("tenant %s has the members %v", t.Tenant.Name, t.Seats)
			}
		}
	}
	return nil
}

// shardsLeft returns an error unless all shards have that many replicas, on other members.
func shardsLeft(via, m *member, replicas int) error {
	shards, err := via.shards(callTimeout)
	for _, shard := range shards {
		if len(shard.Replicas) != replicas || replicaOn(shard, m) != nil {
			return fmt.Errorf("shard %d has the replicas %v", shard.Id, shard.Replicas)
		}
	}
	return err
}
