package simulation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/traffic"
)

// This file has the parts of a disaster that go beyond unrelated writes: a bank, a lock, users, a
// corrupt replica and the continuous backup.

const openingBalance = 100

// prefixes returns key prefixes that are spread over the store's shards.
func (w *witness) prefixes() []string {
	if w.tenant != nil {
		return []string{"a", "z"}
	}
	var all []string
	for i := range traffic.Keys {
		all = append(all, traffic.Key(i))
	}
	return all
}

func (w *witness) accounts() (keys []string) {
	all := w.prefixes()
	for _, i := range slices.Compact([]int{0, len(all) / 2, len(all) - 1}) {
		keys = append(keys, all[i]+"/account")
	}
	return keys
}

// openBank acquires the lock and creates the accounts. In half of the stores, it then transfers
// money between them, which overwrites the keys of partial transactions.
func (w *witness) openBank(d *disaster) {
	rng, m, accounts := d.newRand(), pick(d.rng, d.others(d.missed.stale)), w.accounts()
	w.lock = &witnessed{keys: []string{pick(rng, w.prefixes()) + "/lock"}, leased: true}
	w.writes = append(w.writes, w.lock)
	d.eventually("opening the bank", func(ctx context.Context) error {
		return w.through(d, m, func(cli *clientv3.Client) error {
			var puts []clientv3.Op
			for _, key := range accounts {
				puts = append(puts, clientv3.OpPut(key, fmt.Sprint(openingBalance)))
			}
			if _, err := cli.Txn(ctx).Then(puts...).Commit(); err != nil {
				return err
			}
			return w.write(ctx, cli, w.lock)
		})
	})
	if rng.IntN(2) == 0 {
		return
	}
	d.working.Go(func() {
		_ = w.through(d, m, func(cli *clientv3.Client) error {
			for !d.stopped() {
				order := rng.Perm(len(accounts))
				_ = within(2*time.Second, func(ctx context.Context) error {
					return transferMoney(ctx, cli, accounts[order[0]], accounts[order[1]])
				})
				time.Sleep(between(rng, time.Millisecond, 200*time.Millisecond))
			}
			return nil
		})
	})
}

func transferMoney(ctx context.Context, cli *clientv3.Client, from, to string) error {
	got, err := cli.Txn(ctx).Then(clientv3.OpGet(from), clientv3.OpGet(to)).Commit()
	if err != nil {
		return err
	}
	var unchanged []clientv3.Cmp
	var puts []clientv3.Op
	for i, amount := range []int{-1, 1} {
		kv := got.Responses[i].GetResponseRange().Kvs[0]
		balance, _ := strconv.Atoi(string(kv.Value))
		unchanged = append(unchanged, clientv3.Compare(clientv3.ModRevision(string(kv.Key)), "=", kv.ModRevision))
		puts = append(puts, clientv3.OpPut(string(kv.Key), fmt.Sprint(balance+amount)))
	}
	return errorOf(cli.Txn(ctx).If(unchanged...).Then(puts...).Commit())
}

// noteBalance records if the accounts among kvs do not add up. All of them may be missing.
func (w *witness) noteBalance(kvs []*mvccpb.KeyValue) {
	kvs = slices.DeleteFunc(kvs, func(kv *mvccpb.KeyValue) bool { return !slices.Contains(w.accounts(), string(kv.Key)) })
	sum := 0
	for _, kv := range kvs {
		balance, _ := strconv.Atoi(string(kv.Value))
		sum += balance
	}
	if len(kvs) > 0 && sum != openingBalance*len(w.accounts()) {
		w.unbalanced = describe(kvs)
	}
}

func (w *witness) checkBank(d *disaster, stored map[string]*mvccpb.KeyValue) {
	w.noteBalance(slices.Collect(maps.Values(stored)))
	emptied := slices.ContainsFunc(w.accounts(), func(key string) bool {
		return w.warns(d, key, func(r *kvdpb.RecoveredRange) bool { return r.Outcome == kvdpb.RecoveredRange_EMPTY })
	})
	if w.unbalanced != "" && !emptied {
		d.Fail("%q serves half a transaction: the accounts were %s: %v", w.name(), w.unbalanced, w.plans(d))
	}
	for _, c := range w.plans(d) {
		if c.Choice == kvdpb.PartialChoice_PARTIAL_REWIND {
			d.Counts["rewound stores"]++
		}
	}
}

// checkLock checks that a lock that has survived still has its holder and its lease.
func (w *witness) checkLock(d *disaster, stored map[string]*mvccpb.KeyValue) {
	kv := stored[w.lock.keys[0]]
	if kv == nil || w.reverted(d, w.lock.keys[0]) {
		return // checkWrites has compared that with the plan
	}
	if kv.Lease == 0 || kv.ModRevision > w.lock.revision && kv.Version == 1 {
		d.Fail("%q has the lock %v, which was acquired at revision %d", w.name(), kv, w.lock.revision)
	}
	w.eventually(d, "renewing the lock's lease", func(ctx context.Context, cli *clientv3.Client) error {
		return errorOf(cli.KeepAliveOnce(ctx, clientv3.LeaseID(kv.Lease)))
	})
}

// noteSurviving records the keys that the survivors other than damaged still return.
func (w *witness) noteSurviving(d *disaster, damaged *member) {
	w.surviving = map[string]bool{}
	for _, m := range d.survivors {
		if m == damaged || !m.Ready() {
			continue
		}
		_ = w.through(d, m, func(cli *clientv3.Client) error {
			for _, prefix := range w.prefixes() {
				_ = within(50*time.Millisecond, func(ctx context.Context) error { // the member may lack the shard
					got, err := cli.Get(ctx, prefix+"/", clientv3.WithPrefix(), clientv3.WithSerializable())
					for i := 0; err == nil && i < len(got.Kvs); i++ {
						w.surviving[string(got.Kvs[i].Key)] = true
					}
					return err
				})
			}
			return nil
		})
	}
}

// watchRecovery reads all accounts over and over, so that it sees the first state that a recovery
// serves. If a replica is damaged, it also checks that the old stores outlast the new shards'
// copies.
func (d *disaster) watchRecovery(damaged *member) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for _, w := range d.stores {
		rng := d.newRand()
		var gets []clientv3.Op
		for _, key := range w.accounts() {
			gets = append(gets, clientv3.OpGet(key))
		}
		wg.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
				_ = w.through(d, pick(rng, d.survivors), func(cli *clientv3.Client) error {
					attempt, cancel := context.WithTimeout(ctx, time.Second)
					defer cancel()
					got, err := cli.Txn(attempt).Then(gets...).Commit()
					var kvs []*mvccpb.KeyValue
					for i := 0; err == nil && i < len(gets); i++ {
						kvs = append(kvs, got.Responses[i].GetResponseRange().Kvs...)
					}
					w.noteBalance(kvs)
					return err
				})
			}
		})
	}
	bandwidth := d.Network.Bandwidth
	if damaged != nil {
		d.Network.Bandwidth = slowBandwidth // so that a copy outlasts many polls
		old := damaged.glob(storePattern)
		wg.Go(func() { d.watchOldStores(ctx, damaged, old) })
	}
	return func() {
		cancel()
		wg.Wait()
		d.Network.Bandwidth = bandwidth
	}
}

// watchOldStores checks that a new shard has all its replicas when m deletes its first old store.
func (d *disaster) watchOldStores(ctx context.Context, m *member, old []string) {
	// One tool does all the polling, because the number of processes is limited.
	deleted := m.Exec(func(root string) (err error) {
		for ; ctx.Err() == nil && err == nil; time.Sleep(20 * time.Millisecond) {
			for _, path := range old {
				err = cmp.Or(err, errorOf(os.Stat(root+path)))
			}
		}
		return err
	})
	if deleted == nil {
		return
	}
	copied := func(shard *kvdpb.ShardInfo) bool {
		return len(shard.Replicas) == len(d.survivors) && !slices.ContainsFunc(shard.Replicas, (*kvdpb.ShardReplica).GetJoining)
	}
	if shards, err := m.shards(callTimeout); err == nil && !slices.ContainsFunc(shards, copied) {
		d.Fail("%s has deleted an old store before it had a copy of the new shard: %v", m.Name, shards)
	}
}

// putLargeValues gives each shard of the host cluster a blob file, which a member does not read at
// its start.
func (d *disaster) putLargeValues() {
	large := make([]byte, 64<<10)
	_, _ = rand.NewChaCha8([32]byte{}).Read(large)
	for _, key := range d.stores[0].accounts() {
		d.do(d.members[0], clientv3.OpPut(key+"-"+largeKey, string(large)))
	}
}

const storePattern = "/data/shards/*-*"

// damageSource corrupts the stores of a member that the plan would build on, and returns it.
func (d *disaster) damageSource() *member {
	var plan *kvdpb.RecoveryPlan
	d.until(completionTimeout, "the plan", func(context.Context) error {
		return within(completionTimeout, func(ctx context.Context) error {
			resp, err := admin.PlanRecovery(ctx, d.survivors[0].recovery(), d.request(d.lost))
			plan = resp.GetPlan()
			return err
		})
	})
	source := pick(d.rng, plan.Clusters[0].Ranges).Source
	m := d.member(plan.Survivors[slices.IndexFunc(plan.Survivors, func(m *kvdpb.Member) bool { return m.Id == source })].Name)
	m.Stop()
	files := m.glob(filepath.Join(storePattern, "*/*.blob"))
	if d.rng.IntN(3) == 0 { // the member itself notices corrupt tables
		files = append(files, m.glob(filepath.Join(storePattern, "*/*.sst"))...)
	}
	d.Note("FAULT damage to %s of %s", files, m.Name)
	if err := m.eachFile(files, flipBytes(0.02)); err != nil {
		d.Fail("damaging %s: %v", files, err)
	}
	m.Start()
	return m
}

// changeUsers adds one user after another to the host cluster, until the disaster.
func (d *disaster) changeUsers() {
	m := d.anyHost()
	d.working.Go(func() {
		for i := 0; !d.stopped(); i++ {
			name := fmt.Sprint("user", i)
			if within(2*time.Second, func(ctx context.Context) error {
				return errorOf(m.cli.UserAddWithOptions(ctx, name, "", &clientv3.UserAddOptions{NoPassword: true}))
			}) == nil {
				d.users = append(d.users, name)
			}
			time.Sleep(300 * time.Millisecond)
		}
	})
}

// checkUsers checks that only the latest users are missing, and only if a plan has warned of that.
func (d *disaster) checkUsers() {
	host := d.stores[0]
	warned := slices.ContainsFunc(host.plans(d), func(c *kvdpb.RecoveredCluster) bool { return !c.StateIntact })
	host.eventually(d, "listing the users", func(ctx context.Context, cli *clientv3.Client) error {
		list, err := cli.UserList(ctx)
		if err != nil {
			return err
		}
		exists := func(name string) bool { return slices.Contains(list.Users, name) }
		lost := slices.IndexFunc(d.users, func(name string) bool { return !exists(name) })
		if lost >= 0 && (!warned || slices.ContainsFunc(d.users[lost:], exists)) {
			d.Fail("the users %v are left of %v: %v", list.Users, d.users, host.plans(d))
		}
		return nil
	})
}

// checkBackup checks that the continuous backup restores the keys of the recovered cluster.
func (d *disaster) checkBackup() {
	want := map[string]string{}
	var revision int64
	d.stores[0].eventually(d, "reading all keys", func(ctx context.Context, cli *clientv3.Client) error {
		got, err := cli.Txn(ctx).Then(clientv3.OpPut("backup", "v"), clientv3.OpGet("", clientv3.WithPrefix())).Commit()
		if err == nil {
			revision = got.Header.Revision
			for _, kv := range got.Responses[1].GetResponseRange().Kvs {
				want[string(kv.Key)] = fmt.Sprint(kv.ModRevision, " ", string(kv.Value))
			}
		}
		return err
	})
	tool, restored := d.AddMachine(), map[string]string{}
	d.until(completionTimeout, "restoring the backup", func(context.Context) error {
		time.Sleep(time.Second)
		return tool.Exec(func(root string) error {
			if err := writeBackup(root+"/snapshot.db", revision); err != nil {
				return err
			}
			file, err := etcdfile.Open(root + "/snapshot.db")
			if err != nil {
				return err
			}
			return errors.Join(file.Rows(context.Background(), func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
				restored[string(kv.Key)] = fmt.Sprint(rev.Main, " ", string(kv.Value))
				if rev.Tombstone {
					delete(restored, string(kv.Key))
				}
				return nil
			}), file.Close())
		})
	})
	if !maps.Equal(want, restored) {
		d.Fail("the backup has %v at revision %d, and the cluster had %v", restored, revision, want)
	}
	d.Counts["restored backups"]++
}

// recoverBesideIdleShard loses two of three members after a long run with short Raft logs, during
// which one shard was idle. The survivor has only a part of the last transaction. The recovery
// must revert exactly that part, and keep it in the history although the outage was long.
func recoverBesideIdleShard(s *spread) {
	const historySeconds = 20
	v, survivor := newVolumes(s), s.members[2]
	s.changeSetting("history-seconds", fmt.Sprint(historySeconds))
	// The shard that will lack the transaction must be an idle one.
	busy := "a"
	if s.owner(s.keys[0]) == s.members[1] {
		busy = "z"
	}
	whole := v.write()
	for i := range 300 {
		s.eventually("a put", func(ctx context.Context) error { return errorOf(s.members[0].cli.Put(ctx, fmt.Sprint(busy, i), "v")) })
		time.Sleep(50 * time.Millisecond)
	}
	s.Network.Set(s.members[1].Machine, survivor.Machine, cut)
	v.write()
	time.Sleep(50 * time.Millisecond)
	s.members[0].PowerOff()
	s.members[1].PowerOff()
	time.Sleep(2 * historySeconds * time.Second)
	var plan *kvdpb.RecoveryPlan
	if err := within(completionTimeout, func(ctx context.Context) (err error) {
		plan, err = admin.Recover(ctx, survivor.recovery(), &kvdpb.RecoverRequest{Lost: []string{"m1", "m2"}}, func(*kvdpb.RecoverResponse) {})
		return err
	}); err != nil {
		s.Fail("the recovery beside an idle shard is not exact: %v", err)
	}
	c := plan.Clusters[0]
	if c.PartialCount == 0 {
		whole = "" // the survivor has all of the transaction or none of it
	}
	v.expectValue(whole, []*member{survivor})
	newest := slices.MaxFunc(c.Ranges, func(a, b *kvdpb.RecoveredRange) int { return cmp.Compare(a.Revision, b.Revision) })
	time.Sleep(historySeconds * time.Second / 2)
	s.until(5*time.Second, "an undo from the history before the recovery", func(ctx context.Context) error {
		got, err := survivor.cli.Get(ctx, busy, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err == nil && got.Count != 300 {
			s.Fail("%d of 300 sound writes are left", got.Count)
		}
		if err == nil {
			_, err = kvdpb.NewUndoClient(survivor.cli.ActiveConnection()).Plan(ctx, &kvdpb.UndoRequest{To: newest.Revision - 250})
		}
		return err
	})
}
