package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// The noisy tenant has loudClients clients and is limited to loudWrites writes per second. On
	// two cores, that leaves enough CPU for etcd's tests, which time out after ten seconds.
	loudClients = 8
	loudWrites  = 100
	// passEvery is the interval at which a neighboring tenant is created, corrupted and deleted.
	passEvery = time.Second
	// callTimeout limits the time to create, corrupt and delete one neighboring tenant. The calls
	// could otherwise block, because tests stop members and cause loss of quorum.
	callTimeout = 5 * time.Second
)

// neighbours runs other tenants next to the tenant under test, until ctx ends: one noisy tenant,
// and a series of short-lived ones. To expose a lack of isolation, they all write the key "foo",
// which most of etcd's tests also use.
func (m *member) neighbours(ctx context.Context, admin kvdpb.TenantAdminClient) {
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { complain(ctx, m.shout(ctx, admin)) })
	for i := 0; timeutil.Sleep(ctx, passEvery); i++ {
		complain(ctx, m.pass(ctx, admin, fmt.Sprintf("passing-%d-%d", os.Getpid(), i)))
	}
}

var neighboursPut = &pb.PutRequest{Key: []byte("foo"), Value: bytes.Repeat([]byte("neighbour"), 100)}

func (m *member) shout(ctx context.Context, admin kvdpb.TenantAdminClient) error {
	name := fmt.Sprint("loud-", os.Getpid())
	if _, err := admin.Create(ctx, &kvdpb.TenantCreateRequest{Name: name, Settings: &kvdpb.TenantSettings{Writes: new(uint64(loudWrites))}}); err != nil {
		return err
	}
	conn, err := m.dial(name)
	if err != nil {
		return err
	}
	defer conn.Close()
	var clients sync.WaitGroup
	for range loudClients {
		clients.Go(func() {
			for ctx.Err() == nil {
				if _, err := pb.NewKVClient(conn).Put(ctx, neighboursPut); err != nil {
					timeutil.Sleep(ctx, passEvery)
				}
			}
		})
	}
	clients.Wait()
	return nil
}

// pass runs one short-lived tenant. It creates the tenant, corrupts the tenant's SST files, and
// sends a read that hits those files. It then deletes and purges the tenant.
func (m *member) pass(ctx context.Context, admin kvdpb.TenantAdminClient, name string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	made, err := admin.Create(ctx, &kvdpb.TenantCreateRequest{Name: name})
	if err != nil {
		return err
	}
	crashed := m.crash(ctx, made.Tenant.Tenant)
	_, deleted := admin.Delete(ctx, &kvdpb.TenantDeleteRequest{Name: name})
	_, purged := admin.Purge(ctx, &kvdpb.TenantPurgeRequest{Name: name})
	return errors.Join(crashed, deleted, purged)
}

func (m *member) crash(ctx context.Context, t *kvdpb.Tenant) error {
	conn, err := m.dial(t.Name)
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := pb.NewKVClient(conn).Put(ctx, neighboursPut); err != nil {
		return err
	}
	// Splitting the shard makes the tenant write SST files.
	if _, err := kvdpb.NewShardAdminClient(conn).Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte("g")}); err != nil {
		return err
	}
	tables, err := filepath.Glob(filepath.Join(m.dataDir, "tenants", fmt.Sprint(t.Number, "-*"), "shards/*/*/*.sst"))
	if len(tables) == 0 {
		return errors.Join(fmt.Errorf("tenant %s has no tables to damage", t.Name), err)
	}
	for _, table := range tables {
		if err := garble(table); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	look, cancel := context.WithTimeout(ctx, passEvery)
	defer cancel()
	_, err = pb.NewMaintenanceClient(conn).HashKV(look, &pb.HashKVRequest{})
	fmt.Fprintln(os.Stderr, "tenantetcd: the hash of a damaged neighbour ends with:", err)
	return nil
}

func garble(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(bytes.Repeat([]byte{0xa5}, 64))
	return errors.Join(err, f.Close())
}
