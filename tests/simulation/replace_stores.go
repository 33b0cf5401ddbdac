package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// replacedStores writes to the host cluster and its tenants while their machines are replaced, and
// checks their service and their data.
type replacedStores struct {
	*round
	// all begins with the host cluster.
	all []*tenant
}

// newReplacedStores creates the tenants, loads the bulk data and starts the steady writes. Either
// the host cluster or a tenant takes longest to copy. A second tenant, if there is one, stays idle.
func newReplacedStores(r *round) *replacedStores {
	s := &replacedStores{round: r, all: []*tenant{newTenant("host", 2379)}}
	for i := range 1 + r.rng.IntN(3)/2 {
		s.all = append(s.all, r.createTenant(fmt.Sprint("t", i)))
	}
	i := r.rng.IntN(2)
	large, small := s.all[i], s.all[1-i]
	r.Note("disks of %d MiB, bulk data in %s", r.diskBytes>>20, large.name)
	via := s.anyTenantMember(large)
	r.loadBulk(large, via, between(r.rng, 4*time.Second, 12*time.Second))
	_ = via.cli.Close()
	s.keepWriting(large, steadyInterval, func(ctx context.Context, seat *member, n int) error {
		return r.noteBulkShardWrite(large.put(ctx, seat, fmt.Sprint(bulkPrefix, "steady/", n)))
	})
	s.keepWriting(small, time.Second, func(ctx context.Context, seat *member, n int) error {
		return small.putInEachShard(ctx, seat, n)
	})
	return s
}

func (s *replacedStores) anyTenantMember(t *tenant) *member { return s.tenantMember(t, s.anyHost()) }

// keepWriting starts a client that changes its endpoint after each failed write.
func (s *replacedStores) keepWriting(t *tenant, interval time.Duration, write func(ctx context.Context, seat *member, n int) error) {
	seat := s.anyTenantMember(t)
	s.steadily(interval, s.stop, func(ctx context.Context, n int) error {
		err := write(ctx, seat, n)
		if err != nil {
			_ = seat.cli.Close()
			seat = s.anyTenantMember(t)
		}
		return err
	})
}

// putInEachShard writes a key at each end of the key space. A store has at most two shards.
func (t *tenant) putInEachShard(ctx context.Context, seat *member, suffix any) error {
	return errors.Join(t.put(ctx, seat, fmt.Sprint("a/", suffix)), t.put(ctx, seat, fmt.Sprint("z/", suffix)))
}

// checkServe checks that every shard of every store accepts a write through one of the members.
func (s *replacedStores) checkServe(when string, members []*member) {
	for _, t := range s.all {
		via := pick(s.rng, members)
		s.until(failoverTimeout, fmt.Sprintf("%s serves through %s %s", t.name, via.Name, when), func(ctx context.Context) error {
			return s.visit(t, via, func(seat *member) error { return t.putInEachShard(ctx, seat, s.Now()) })
		})
	}
}

// checkComplete ends the writes, and checks that every store has all acknowledged keys, with the
// same hash on every member.
func (s *replacedStores) checkComplete() {
	close(s.stop)
	s.working.Wait()
	s.Network.Bandwidth = fastBandwidth
	for _, t := range s.all {
		s.reconnect(func(m *member) string { return m.URL(t.port) }, "")
		s.until(recoveryTimeout, "all replicas of "+t.name+" are complete", func(ctx context.Context) error {
			latest, err := s.anyHost().cli.Get(ctx, "a")
			if err != nil {
				return err
			}
			return errors.Join(s.checkKeys(ctx, t, s.anyHost()), s.replicasEqual(ctx, latest.Header.Revision))
		})
	}
	s.reconnect((*member).ClientURL, "")
}
