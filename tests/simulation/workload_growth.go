package simulation

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	growthDirectories = 4
	growthTxnKeys     = 100
)

// grownStore is an extra single-member cluster for tests that need megabytes of data. That much
// data is cheap to simulate with only one member.
type grownStore struct {
	*round
	m *member
	// keys holds the number of keys under each prefix g/N/, which this file calls a directory.
	keys [growthDirectories]int64
}

// growStore fills a store until its shard is split by size, and checks the key count and disk usage
// reports, which use estimates for large stores. The member runs with --unsafe-no-fsync.
func growStore(r *round) {
	g := &grownStore{round: r, m: &member{Machine: r.AddMachine()}}
	m := g.m
	m.Flags = []string{"--unsafe-no-fsync", "--block-cache-bytes=16777216"}
	m.Start()
	m.cli = r.connect(m.ClientURL(), "")
	defer m.Kill()
	defer m.cli.Close()
	// Write far more than the split size, because the size estimate for a store with few SSTables
	// can be three times too low.
	for i := range 20 {
		g.fill(i % growthDirectories)
	}
	g.until(recoveryTimeout, "deleting a directory", func(ctx context.Context) error {
		g.keys[0] = 0
		_, err := m.cli.Delete(ctx, "g/0/", clientv3.WithPrefix())
		return err
	})
	m.Stop() // stopping flushes the store
	m.Start()
	g.until(recoveryTimeout, "the reports of a large store are right", g.checkReports)
	// Compact first, so that the shard has no old key versions. kvd decides on a split from the
	// shard's size without old versions, and so has to estimate how much space those versions take.
	// That estimate is too inaccurate when the simulator has lowered kvd's built-in size limits.
	g.compact()
	g.until(recoveryTimeout, "lowering the split size", func(ctx context.Context) error {
		_, err := m.admin().ChangeSetting(ctx, &kvdpb.ChangeSettingRequest{Name: "split-bytes", Value: "1048576"})
		return err
	})
	g.until(completionTimeout, "the store splits by size", func(context.Context) error {
		shards, err := m.shards(callTimeout)
		if err == nil && len(shards) < 2 {
			err = fmt.Errorf("the shards are %v", shards)
		}
		return err
	})
	time.Sleep(10 * time.Second)
	g.until(recoveryTimeout, "the reports of a split store are right", g.checkReports)
	g.loseLogTail()
	r.Counts["grown stores"]++
}

// loseLogTail kills the member and replaces its Raft log with a slightly older copy. A crash can
// lose the end of the log like this if the member runs with --unsafe-no-fsync. With that flag, the
// member must therefore start and continue from the data in its stores. Without the flag, the
// member must refuse to start.
func (g *grownStore) loseLogTail() {
	m, log := g.m, []string{"/data/raft/log"}
	g.changeFiles(m, log, func(path string) error { return os.CopyFS(path+".old", os.DirFS(path)) })
	g.compact()
	useOldLog := func(path string) error {
		return errors.Join(os.RemoveAll(path), os.CopyFS(path, os.DirFS(path+".old")))
	}
	m.Kill()
	g.changeFiles(m, log, useOldLog)
	m.Start()
	g.fill(1)
	g.until(recoveryTimeout, "the store has its keys after a crash", g.checkReports)

	m.Stop()
	g.changeFiles(m, log, useOldLog)
	m.Flags = m.Flags[1:]
	g.expectExit(m, "cannot start safely", m.Start)
}

// compact overwrites a large value and then physically compacts away all old key versions. As a
// side effect, the store flushes its memtable.
func (g *grownStore) compact() {
	g.until(recoveryTimeout, "compacting a large store", func(ctx context.Context) error {
		_, first := g.m.cli.Put(ctx, "g", string(make([]byte, 8<<10)))
		put, err := g.m.cli.Put(ctx, "g", "")
		if err = errors.Join(first, err); err == nil {
			_, err = g.m.cli.Compact(ctx, put.Header.Revision, clientv3.WithCompactPhysical())
		}
		return err
	})
}

// fill adds keys with incompressible values under the prefix g/N/, where N is directory. A fifth of
// the values are large.
func (g *grownStore) fill(directory int) {
	var puts []clientv3.Op
	for i := range growthTxnKeys {
		value := make([]byte, 100+max(0, i%5-3)*(24<<10))
		_, _ = rand.Read(value) // crypto/rand is deterministic in the simulator
		puts = append(puts, clientv3.OpPut(fmt.Sprintf("g/%d/%05d", directory, g.keys[directory]), string(value)))
		g.keys[directory]++
	}
	g.until(recoveryTimeout, "filling a store", func(ctx context.Context) error {
		_, err := g.m.cli.Txn(ctx).Then(puts...).Commit()
		return err
	})
}

// checkReports checks that count-only reads, the key tree listing and the disk usage report agree
// with the number of keys that were written.
func (g *grownStore) checkReports(ctx context.Context) error {
	tree, err := g.m.admin().Tree(ctx, &kvdpb.TreeRequest{Prefix: []byte("g/"), Separator: []byte("/"), Limit: 100})
	if err != nil {
		return err
	}
	listed, total := map[string]*kvdpb.TreeNode{}, int64(0)
	for _, node := range tree.Nodes {
		listed[string(node.Name)] = node
	}
	for i, want := range g.keys {
		name := fmt.Sprint(i, "/")
		count, err := g.m.cli.Get(ctx, "g/"+name, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return err
		}
		if node := listed[name]; count.Count != want || node.GetKeys() > want || node.GetKeys() < want && !node.GetAtLeast() {
			g.Fail("directory %s has %d keys, but the count is %d and the tree has {%v}", name, want, count.Count, node)
		}
		total += want
	}
	space, err := g.m.admin().Space(ctx, &kvdpb.SpaceRequest{Prefix: []byte("g/")})
	if err == nil && !space.Estimated && space.GetTotal().GetKeys() != total {
		err = fmt.Errorf("the space report has {%v} for %d keys", space.Total, total)
	}
	return err
}
