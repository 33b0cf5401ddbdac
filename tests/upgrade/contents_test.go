package upgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/version"
)

// leaseTTL is long enough that no lease in a stored directory ever expires.
const leaseTTL = 30 * 365 * 24 * 3600

// fill writes every kind of data that kvd stores at the given cluster compatibility level.
func fill(t *testing.T, c *cluster.Cluster, kvctl string, level version.Level) {
	ctx := t.Context()
	cli := testcluster.Client(t, c)
	put := func(key, value string, opts ...clientv3.OpOption) int64 {
		resp, err := cli.Put(ctx, key, value, opts...)
		require.NoError(t, err)
		return resp.Header.Revision
	}
	if level >= version.Level2 {
		succeed(t, cli)
	}
	for i := range 40 {
		put(fmt.Sprintf("key%02d", i), strings.Repeat(string(rune('a'+i%26)), i%5))
	}
	if level >= version.Level3 { // it is kept apart from its key
		put("apart", strings.Repeat("long ", 500))
	}
	if level >= version.Level4 {
		fillTenant(t, c, kvctl)
	}
	for _, key := range []string{"key10", "key25"} {
		_, err := c.Kvctl(ctx, kvctl, "shard", "split", key)
		require.NoError(t, err)
	}
	lease, err := cli.Grant(ctx, leaseTTL)
	require.NoError(t, err)
	put("leased", "v", clientv3.WithLease(lease.ID))
	put("key30", "leased too", clientv3.WithLease(lease.ID))
	_, err = cli.Grant(ctx, leaseTTL)
	require.NoError(t, err)
	put("\x00binary\xff", "\x00\x01\xfe\xff")
	put("empty", "")
	_, err = cli.Delete(ctx, "key05", clientv3.WithRange("key08"))
	require.NoError(t, err)
	compact := put("key11", "before the compaction")
	_, err = cli.Compact(ctx, compact)
	require.NoError(t, err)
	for i := range 3 {
		_, err = cli.Txn(ctx).If(clientv3.Compare(clientv3.Version("key11"), ">", 0)).
			Then(clientv3.OpPut("key00", fmt.Sprint("over shards ", i)), clientv3.OpPut("key39", "too"), clientv3.OpDelete(fmt.Sprintf("key2%d", i))).Commit()
		require.NoError(t, err)
	}
	put("key06", "made again")
	if level >= version.Level1 {
		_, err = cli.Txn(ctx).Then(clientv3.OpPut("key31", "put and deleted"),
			clientv3.OpDelete("key31", clientv3.WithFromKey()), clientv3.OpPut("key38", "deleted and put")).Commit()
		require.NoError(t, err)
	}
	_, err = c.Kvctl(ctx, kvctl, "shard", "split", "key35")
	require.NoError(t, err)
	list, err := c.Shards(ctx, kvctl)
	require.NoError(t, err)
	last := len(list) - 1
	_, err = c.Kvctl(ctx, kvctl, "shard", "merge", fmt.Sprint(list[last-1].ID), fmt.Sprint(list[last].ID))
	require.NoError(t, err)
	for _, args := range []string{
		"cluster settings set split-bytes 268435456",
		"user add root:secret", "user grant-role root root", "role add reader", "role grant-permission reader read key --prefix",
		"user add anna:secret", "user grant-role anna reader", "auth enable",
	} {
		_, err = c.Kvctl(ctx, kvctl, strings.Fields(args)...)
		require.NoError(t, err, args)
	}
}

// succeed simulates a completed migration: it makes a new cluster the standby of another store,
// replicates that store's history up to revision 10, and cuts over.
func succeed(t *testing.T, cli *clientv3.Client) {
	ctx := t.Context()
	admin := kvdpb.NewStandbyAdminClient(cli.ActiveConnection())
	now, err := admin.Follow(ctx, &kvdpb.StandbyFollow{Source: 5, Name: "http://old:2379", Feeder: 1})
	require.NoError(t, err)
	session := now.Standby.Session
	_, err = admin.Tell(ctx, &kvdpb.StandbyTellRequest{Session: session, Progress: &kvdpb.StandbyProgress{Feeder: "m0", Phase: "copying", Done: 1, Total: 9}})
	require.NoError(t, err)
	stream, err := admin.Write(ctx)
	require.NoError(t, err)
	part := &kvdpb.StandbyWrite{Session: session, After: 1, Upto: 10, Leases: []*kvdpb.StandbyLease{{Id: 77, Ttl: leaseTTL}}}
	for revision := int64(2); revision <= 9; revision++ {
		part.Events = append(part.Events, &kvdpb.HistoryEvent{
			Revision: revision, Key: []byte("moved"), Value: fmt.Append(nil, revision), Create: 2, Version: revision - 1, Lease: 77 * (revision % 2),
		})
	}
	part.Events = append(part.Events, &kvdpb.HistoryEvent{Revision: 10, Key: []byte("moved"), Deleted: true})
	require.NoError(t, stream.Send(part))
	require.NoError(t, stream.CloseSend())
	for err == nil {
		_, err = stream.Recv()
	}
	require.ErrorIs(t, err, io.EOF)
	opened, err := admin.Open(ctx, &kvdpb.StandbyOpenRequest{Session: session, Revision: 10})
	require.NoError(t, err)
	require.Nil(t, opened.Standby)
}

// scratch is the prefix of the keys that dumps leave out, because tests write them.
const scratch = "~"

// dump returns everything that clients can see, except the current revision, which rises when a
// member is killed.
func dump(t *testing.T, c *cluster.Cluster, cli *clientv3.Client, kvctl string) string {
	return dumpKeys(t, cli) + dumpHistory(t, cli) + dumpLeases(t, cli) + dumpShards(t, c, kvctl) +
		dumpUsers(t, c, kvctl) + dumpOrigin(t, cli) + dumpTenants(t, c, cli, kvctl)
}

// describe returns a line for one version of a key, or "" for a scratch key.
func describe(what string, kv *mvccpb.KeyValue) string {
	if strings.HasPrefix(string(kv.Key), scratch) {
		return ""
	}
	return fmt.Sprintf("%s%q = %q created %d modified %d version %d leased %t\n", what,
		kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease != 0)
}

func dumpKeys(t *testing.T, cli *clientv3.Client) string {
	all, err := cli.Get(testcluster.Context(t), "\x00", clientv3.WithFromKey())
	require.NoError(t, err)
	text := "keys\n"
	for _, kv := range all.Kvs {
		text += describe("", kv)
	}
	return text
}

// dumpHistory returns the keys at the compaction revision, and all later events.
func dumpHistory(t *testing.T, cli *clientv3.Client) string {
	ctx, cancel := context.WithCancel(testcluster.Context(t))
	defer cancel()
	_, err := cli.Get(ctx, "key", clientv3.WithRev(2))
	text := fmt.Sprintf("\nhistory\nrevision 2: %v\n", err)
	compacted := (<-cli.Watch(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(2))).CompactRevision
	text += fmt.Sprintf("compacted at %d\n", compacted)
	old, err := cli.Get(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(compacted))
	require.NoError(t, err)
	for _, kv := range old.Kvs {
		text += describe("then ", kv)
	}
	for _, ev := range eventsAfter(t, cli, compacted) {
		text += describe(ev.Type.String()+" ", ev.Kv)
		if ev.PrevKv != nil {
			text += describe("  before ", ev.PrevKv)
		}
	}
	return text
}

// eventsAfter returns the events that follow a revision, at least up to the last put of a key that
// still exists.
func eventsAfter(t *testing.T, cli *clientv3.Client, revision int64) (events []*clientv3.Event) {
	ctx, cancel := context.WithCancel(testcluster.Context(t))
	defer cancel()
	all, err := cli.Get(ctx, "\x00", clientv3.WithFromKey())
	require.NoError(t, err)
	last := int64(0)
	for _, kv := range all.Kvs {
		last = max(last, kv.ModRevision)
	}
	watch := cli.Watch(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(revision+1), clientv3.WithPrevKV())
	for revision < last {
		resp := <-watch
		require.NoError(t, errors.Join(resp.Err(), ctx.Err()))
		for _, ev := range resp.Events {
			revision = ev.Kv.ModRevision
			events = append(events, ev)
		}
	}
	return events
}

func dumpLeases(t *testing.T, cli *clientv3.Client) string {
	ctx := testcluster.Context(t)
	leases, err := cli.Leases(ctx)
	require.NoError(t, err)
	slices.SortFunc(leases.Leases, func(a, b clientv3.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) })
	text := "\nleases\n"
	for _, l := range leases.Leases {
		left, err := cli.TimeToLive(ctx, l.ID, clientv3.WithAttachedKeys())
		require.NoError(t, err)
		text += fmt.Sprintf("%x of %d s with %q\n", l.ID, left.GrantedTTL, left.Keys)
	}
	return text
}

func dumpShards(t *testing.T, c *cluster.Cluster, kvctl string) string {
	shards, err := c.Shards(testcluster.Context(t), kvctl, asRoot)
	require.NoError(t, err)
	text := "\nshards begin at\n"
	for _, s := range shards {
		if !strings.HasPrefix(s.Start, scratch) {
			text += fmt.Sprintf("%q\n", s.Start)
		}
	}
	return text
}

// dumpUsers returns the users, the roles and the alarms.
func dumpUsers(t *testing.T, c *cluster.Cluster, kvctl string) (text string) {
	for _, args := range []string{"user list", "role list", "user get anna", "role get reader", "alarm list"} {
		text += fmt.Sprintf("\n%s\n%s", args, administer(t, c, kvctl, strings.Fields(args)...))
	}
	return text
}

// dumpOrigin returns the source of a completed migration, if there was one.
func dumpOrigin(t *testing.T, cli *clientv3.Client) string {
	now, err := kvdpb.NewStandbyAdminClient(cli.ActiveConnection()).Status(testcluster.Context(t), &kvdpb.StandbyStatusRequest{})
	if err != nil || now.Origin == nil {
		return ""
	}
	return fmt.Sprintf("\nmoved from %q behind revision %d\n", now.Origin.Name, now.Origin.Revision)
}

// asRoot is the flag with which kvctl logs in to a filled cluster.
const asRoot = "--user=root:secret"

// administer runs kvctl as root in a filled cluster, and returns its output.
func administer(t *testing.T, c *cluster.Cluster, kvctl string, args ...string) string {
	t.Helper()
	out, err := c.Kvctl(testcluster.Context(t), kvctl, append([]string{asRoot}, args...)...)
	require.NoError(t, err)
	return string(out)
}
