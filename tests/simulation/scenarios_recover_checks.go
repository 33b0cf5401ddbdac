package simulation

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/traffic"
)

// witness writes to the host cluster or a tenant during a disaster, and afterwards compares what is
// left with the recovery's plan.
type witness struct {
	// tenant is nil for the host cluster.
	tenant *tenant
	writes []*witnessed
	// newest is the highest revision that a client has seen before the recovery.
	newest int64
	// surviving holds the keys that an intact survivor has returned before the recovery.
	surviving map[string]bool
	// lock is the transaction that has acquired a lock, which is held throughout.
	lock *witnessed
	// unbalanced describes a read whose accounts did not add up.
	unbalanced string
}

// witnessed is a transaction that creates keys which no other transaction writes.
type witnessed struct {
	keys []string
	// revision is 0 unless the transaction was acknowledged.
	revision int64
	leased   bool
}

func (w *witness) name() string {
	if w.tenant == nil {
		return ""
	}
	return w.tenant.name
}

func (w *witness) through(d *disaster, m *member, do func(*clientv3.Client) error) error {
	if w.tenant == nil {
		return do(m.cli)
	}
	return d.visit(w.tenant, m, func(seat *member) error { return do(seat.cli) })
}

func (w *witness) start(d *disaster) {
	w.openBank(d)
	for range 4 {
		rng, m := d.newRand(), d.anyHost()
		d.working.Go(func() {
			_ = w.through(d, m, func(cli *clientv3.Client) error {
				for !d.stopped() {
					t := &witnessed{leased: rng.IntN(8) == 0}
					for i := range 1 + rng.IntN(3) {
						prefix := traffic.Key(rng.IntN(traffic.Keys))
						if w.tenant != nil {
							prefix = pick(rng, []string{"a", "z"})
						}
						t.keys = append(t.keys, fmt.Sprintf("%s/%d-%d", prefix, len(w.writes), i))
					}
					w.writes = append(w.writes, t)
					_ = within(2*time.Second, func(ctx context.Context) error { return w.write(ctx, cli, t) }) // it may fail
					time.Sleep(between(rng, time.Millisecond, 200*time.Millisecond))
				}
				return nil
			})
		})
	}
}

func (w *witness) write(ctx context.Context, cli *clientv3.Client, t *witnessed) error {
	lease := &clientv3.LeaseGrantResponse{}
	if t.leased {
		var err error
		if lease, err = cli.Grant(ctx, 3600); err != nil {
			return err
		}
	}
	var puts []clientv3.Op
	for _, key := range t.keys {
		puts = append(puts, clientv3.OpPut(key, "v", clientv3.WithLease(lease.ID)))
	}
	resp, err := cli.Txn(ctx).Then(puts...).Commit()
	if err == nil {
		t.revision, w.newest = resp.Header.Revision, max(w.newest, resp.Header.Revision)
	}
	return err
}

// plans returns this store's part of each recovery.
func (w *witness) plans(d *disaster) (all []*kvdpb.RecoveredCluster) {
	for _, p := range d.plans {
		for _, c := range p.Clusters {
			if c.Tenant == w.name() {
				all = append(all, c)
			}
		}
	}
	return all
}

// warns reports whether a plan has a range with the key for which the condition holds.
func (w *witness) warns(d *disaster, key string, condition func(*kvdpb.RecoveredRange) bool) bool {
	return slices.ContainsFunc(w.plans(d), func(c *kvdpb.RecoveredCluster) bool {
		return slices.ContainsFunc(c.Ranges, func(r *kvdpb.RecoveredRange) bool {
			return keyspace.Span{Start: r.Start, End: r.End}.Contains(keyspace.User([]byte(key))) && condition(r)
		})
	})
}

func (w *witness) removed(d *disaster) bool {
	return slices.ContainsFunc(w.plans(d), (*kvdpb.RecoveredCluster).GetRemoved)
}

func (w *witness) eventually(d *disaster, what string, try func(context.Context, *clientv3.Client) error) {
	d.eventually(what+" "+w.name(), func(ctx context.Context) error {
		return w.through(d, pick(d.rng, d.survivors), func(cli *clientv3.Client) error { return try(ctx, cli) })
	})
}

func (w *witness) read(d *disaster) map[string]*mvccpb.KeyValue {
	stored := map[string]*mvccpb.KeyValue{}
	w.eventually(d, "reading all keys", func(ctx context.Context, cli *clientv3.Client) error {
		resp, err := cli.Get(ctx, "", clientv3.WithPrefix())
		if err == nil {
			for _, kv := range resp.Kvs {
				stored[string(kv.Key)] = kv
			}
		}
		return err
	})
	return stored
}

func (w *witness) check(d *disaster) {
	if w.removed(d) {
		d.Counts["tenants without a replica"]++
		return
	}
	stored := w.checkWrites(d)
	w.checkBank(d, stored)
	w.checkLock(d, stored)
	w.eventually(d, "writing to every shard", func(ctx context.Context, cli *clientv3.Client) error {
		puts := []clientv3.Op{clientv3.OpPut("a", "new"), clientv3.OpPut("z", "new")}
		for i := range traffic.Keys {
			puts = append(puts, clientv3.OpPut(traffic.Key(i), "new"))
		}
		resp, err := cli.Txn(ctx).Then(puts...).Commit()
		if err == nil && resp.Header.Revision <= w.newest {
			d.Fail("%q has used revision %d again; it had reached %d", w.name(), resp.Header.Revision, w.newest)
		}
		return err
	})
	// Only the last plan is certain to have been carried out.
	if d.recovered && slices.ContainsFunc(d.plans[len(d.plans)-1].Clusters, func(c *kvdpb.RecoveredCluster) bool {
		return c.Tenant == w.name() && c.Revision != 0
	}) {
		w.eventually(d, "a resumed watch fails", func(ctx context.Context, cli *clientv3.Client) error {
			if resp := <-cli.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(w.newest+1)); !errors.Is(resp.Err(), rpctypes.ErrCompacted) {
				return fmt.Errorf("it returned %d events and %w", len(resp.Events), resp.Err())
			}
			return nil
		})
	}
	w.checkLeases(d, stored)
}

// checkWrites checks that every acknowledged write is present or covered by the plan, that
// nothing is lost that an intact survivor had, and that no transaction is partial.
func (w *witness) checkWrites(d *disaster) map[string]*mvccpb.KeyValue {
	if w.removed(d) {
		return nil
	}
	stored := w.read(d)
	isEmpty := func(r *kvdpb.RecoveredRange) bool { return r.Outcome == kvdpb.RecoveredRange_EMPTY }
	for _, t := range w.writes {
		var revision int64
		var missing []string
		for _, key := range t.keys {
			if kv := stored[key]; kv != nil {
				revision = kv.ModRevision
			} else if !w.warns(d, key, isEmpty) {
				missing = append(missing, key)
			}
		}
		reverted := slices.ContainsFunc(t.keys, func(key string) bool { return w.reverted(d, key) })
		for _, key := range missing {
			if w.surviving[key] && !t.leased && !reverted && !d.shrunk {
				d.Fail("%q has lost the key %s, which an intact survivor had: %v", w.name(), key, w.plans(d))
			}
			if t.revision != 0 && !reverted && !w.warns(d, key, func(r *kvdpb.RecoveredRange) bool {
				return r.Outcome == kvdpb.RecoveredRange_STALE && t.revision > r.Revision || r.UndecidedFrom != 0 && t.revision >= r.UndecidedFrom
			}) {
				d.Fail("%q has lost the key %s of revision %d without a warning: %v", w.name(), key, t.revision, w.plans(d))
			}
		}
		if len(missing) > 0 && t.revision != 0 {
			d.Counts["lost writes with a warning"]++
		}
		if reverted {
			d.Counts["reverted transactions"]++
		}
		if len(missing) > 0 && revision != 0 {
			d.Fail("%q serves half a transaction: revision %d lacks the keys %v: %v", w.name(), revision, missing, w.plans(d))
		}
	}
	return stored
}

// reverted reports whether a plan lists the key as reverted.
func (w *witness) reverted(d *disaster, key string) bool {
	return slices.ContainsFunc(w.plans(d), func(c *kvdpb.RecoveredCluster) bool {
		return slices.ContainsFunc(c.Reverted.GetKeys(), func(k []byte) bool { return bytes.Equal(k, keyspace.User([]byte(key))) })
	})
}

// checkLeases checks that each lease that still has keys exists, and takes its keys with it.
func (w *witness) checkLeases(d *disaster, stored map[string]*mvccpb.KeyValue) {
	for _, t := range w.writes {
		for _, key := range t.keys {
			if id := stored[key].GetLease(); id != 0 {
				w.eventually(d, "revoking a lease", func(ctx context.Context, cli *clientv3.Client) error {
					if _, err := cli.Revoke(ctx, clientv3.LeaseID(id)); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
						return err
					}
					return nil
				})
			}
		}
	}
	w.writes = slices.DeleteFunc(w.writes, func(t *witnessed) bool { return t.leased })
	w.eventually(d, "the leased keys are gone", func(context.Context, *clientv3.Client) error {
		for key, kv := range w.read(d) {
			if kv.Lease != 0 {
				return fmt.Errorf("%s is attached to the lease %x", key, kv.Lease)
			}
		}
		return nil
	})
}
