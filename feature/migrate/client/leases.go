package client

import (
	"context"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// endedTTL is the TTL, in seconds, of a lease that has ended at the source while a key of the
// standby still uses it. Without a lease, that key would never expire after a restore.
const endedTTL = 5

// followLeases periodically updates the standby's leases to match the source's, until an error
// occurs. It can miss a lease that is granted and ends between two polls. If a key uses such a
// lease, following.attach copies the lease when the key is replicated.
func (f *following) followLeases(ctx context.Context) error {
	every := leasesEvery
	if f.c.cfg.Member != nil {
		every = usersEvery
	}
	for {
		if err := f.matchLeases(ctx); err != nil {
			return err
		}
		if err := source.Sleep(ctx, every); err != nil {
			return err
		}
	}
}

func (f *following) matchLeases(ctx context.Context) error {
	f.mu.Lock()
	known := slices.Collect(maps.Keys(f.mu.leases))
	f.mu.Unlock()
	found, err := f.c.cfg.Source.CompareLeases(ctx, known)
	if err != nil {
		return err
	}
	if len(found.Granted) > 0 {
		if err := f.pipe.send(&kvdpb.StandbyWrite{Leases: leasesOf(found.Granted)}); err != nil {
			return err
		}
	}
	revision := int64(0)
	if len(found.Ended) > 0 {
		reached := f.pipe.reached()
		if revision, err = f.c.cfg.Source.Revision(ctx); err != nil {
			return err
		}
		// A restored source lacks leases that the standby's keys still need.
		if err := CheckNotBehind(revision, reached); err != nil {
			return err
		}
	}
	f.mu.Lock()
	for _, lease := range found.Granted {
		f.mu.leases[lease.ID] = true
	}
	for _, id := range found.Live {
		delete(f.mu.gone, id) // it was granted again
	}
	for _, id := range found.Ended {
		if _, ok := f.mu.gone[id]; !ok {
			f.mu.gone[id] = revision
		}
	}
	f.mu.Unlock()
	return f.forget()
}

// forget removes from the standby the leases that have ended at the source, once the standby has
// reached the revision that deleted their keys.
func (f *following) forget() error {
	reached := f.pipe.reached()
	m := &kvdpb.StandbyWrite{}
	f.mu.Lock()
	for id, revision := range f.mu.gone {
		if revision <= reached {
			m.Leases = append(m.Leases, &kvdpb.StandbyLease{Id: id})
			delete(f.mu.gone, id)
			delete(f.mu.leases, id)
		}
	}
	f.mu.Unlock()
	if len(m.Leases) == 0 {
		return nil
	}
	return f.pipe.send(m)
}

// copyLeases copies every source lease to the standby, with its TTL. This catches a lease that was
// granted again with the same ID but another TTL while replication was stopped. The periodic lease
// sync would miss that change, because it compares only IDs.
func (c *Replicator) copyLeases(ctx context.Context) error {
	leases, err := c.cfg.Source.Leases(ctx)
	if err != nil {
		return err
	}
	return c.writeLeases(ctx, leasesOf(leases))
}

// lastLeases makes the standby's leases match the source's during a cutover, while the source's
// writes are blocked. It queries the TTL only for leases that the standby lacks, so that the write
// pause does not grow with the total number of leases.
func (c *Replicator) lastLeases(ctx context.Context) error {
	known, err := c.leasesThere(ctx)
	if err != nil {
		return err
	}
	found, err := c.cfg.Source.CompareLeases(ctx, known)
	if err != nil {
		return err
	}
	changes := leasesOf(found.Granted)
	for _, id := range found.Ended {
		changes = append(changes, &kvdpb.StandbyLease{Id: id})
	}
	return c.writeLeases(ctx, changes)
}

// writeLeases sends lease changes to the standby in a new replication session, and waits until the
// standby has applied them.
func (c *Replicator) writeLeases(ctx context.Context, changes []*kvdpb.StandbyLease) error {
	p, err := c.pipe(ctx)
	if err != nil {
		return err
	}
	defer p.cancel()
	if err := p.send(&kvdpb.StandbyWrite{Leases: changes}); err != nil {
		return err
	}
	return p.close()
}

// leasesThere returns the IDs of the standby's leases.
func (c *Replicator) leasesThere(ctx context.Context) (ids []int64, err error) {
	resp, err := etcdserverpb.NewLeaseClient(c.conn).LeaseLeases(ctx, &etcdserverpb.LeaseLeasesRequest{})
	for _, l := range resp.GetLeases() {
		ids = append(ids, l.ID)
	}
	return ids, err
}
