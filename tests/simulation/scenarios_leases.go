package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// session records a lease that a client has tried to revoke, and the one key that was attached to
// the lease.
type session struct {
	id      clientv3.LeaseID
	key     string
	revoked bool
}

// revokeUnderFaults revokes leases while the shard's owner changes. Whatever the outcome of a
// revocation, the lease and its key must both exist or both be gone.
//
// The scenario tests the fast path that revokes a lease with a single Raft commit. Simulations with
// random faults rarely take that path, because their leases have keys in several shards.
func revokeUnderFaults(s *spread) {
	s.awaitService(s.members)
	var sessions []session
	for client := range 4 {
		rng := s.newRand()
		s.working.Go(func() {
			for i := 0; !s.stopped(); i++ {
				if x, ok := s.openAndRevoke(pick(rng, s.members), fmt.Sprint("z/", client, "/", i)); ok {
					sessions = append(sessions, x)
				}
				time.Sleep(between(rng, time.Millisecond, 60*time.Millisecond))
			}
		})
	}
	planned := slices.DeleteFunc(slices.Clone(operations), func(o operation) bool { return !slices.Contains(plannedOperations, o.name) })
	for range 3 {
		time.Sleep(between(s.rng, 100*time.Millisecond, 300*time.Millisecond))
		s.operate(pick(s.rng, planned), 0, nil)
		s.operating.Wait()
		s.awaitService(s.members)
		if owner := s.owner("z"); owner != nil {
			pick(s.rng, []func(){owner.Kill, owner.PowerOff, owner.Pause})()
			time.Sleep(between(s.rng, 500*time.Millisecond, 2500*time.Millisecond))
			s.heal()
		}
		s.awaitService(s.members)
	}
	close(s.stop)
	s.working.Wait()
	s.Counts["revocations"] = len(sessions)
	for _, x := range sessions {
		s.must("checking a revoked lease", func(ctx context.Context) error { return x.check(ctx, s.members[0].cli) })
	}
}

// openAndRevoke grants a lease, attaches a key and tries to revoke the lease. It returns false if
// the key may not have been attached.
func (s *spread) openAndRevoke(via *member, key string) (x session, ok bool) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	lease, err := via.cli.Grant(ctx, 3600)
	if err != nil {
		return x, false
	}
	if _, err := via.cli.Put(ctx, key, "v", clientv3.WithLease(lease.ID)); err != nil {
		return x, false
	}
	x = session{id: lease.ID, key: key}
	resp, err := pb.NewLeaseClient(via.cli.ActiveConnection()).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: int64(x.id)})
	if x.revoked = err == nil; !x.revoked {
		return x, true
	}
	if got, err := via.cli.Get(ctx, key, clientv3.WithRev(resp.Header.Revision)); err == nil && got.Count > 0 {
		s.Fail("the key of lease %x exists at revision %d, which its revocation returned", x.id, resp.Header.Revision)
	}
	if _, err := via.cli.Put(ctx, key, "late", clientv3.WithLease(x.id)); err == nil {
		s.Fail("a key was attached to lease %x after its revocation", x.id)
	}
	return x, true
}

func (x session) check(ctx context.Context, cli *clientv3.Client) error {
	// Use a keep-alive to test whether the lease exists, because a keep-alive waits for a
	// revocation that is in progress.
	_, err := cli.KeepAliveOnce(ctx, x.id)
	alive := err == nil
	if !alive && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return err
	}
	got, err := cli.Get(ctx, x.key)
	if err == nil && (alive != (got.Count > 0) || alive && x.revoked) {
		err = fmt.Errorf("lease %x: alive %v, revocation acknowledged %v, and it has %d of 1 keys", x.id, alive, x.revoked, got.Count)
	}
	return err
}
