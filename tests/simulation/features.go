package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/traffic"
)

// feature is an optional part of kvd, such as leases or authentication, that some simulation rounds
// exercise in addition to the basic requests and watches. Any of its function fields may be nil.
type feature struct {
	name string
	// flags returns additional flags of a member.
	flags func(m *member) []string
	// setUp runs on the healthy cluster before any fault. Features are set up in the order in which
	// they are listed.
	setUp func(r *round)
	// work starts the feature's workload. If the workload's requests are not recorded for the
	// linearizability check, it must avoid the keys that package traffic uses, and must check its
	// own results.
	work func(r *round)
	// burst starts the feature's part of the short burst of requests that precedes a fault. It
	// sends the requests through the given member.
	burst func(r *round, via *member)
	// accompany runs concurrently with each administrative operation, such as a split, until ctx
	// ends.
	accompany func(ctx context.Context, r *round)
	// check runs after the workloads have ended.
	check func(r *round)
}

func (f feature) String() string { return f.name }

const (
	tenantFeature = "tenant"
	tenantName    = "a"
	walFlag       = "--wal-dir=/wal"
	backupTarget  = "file://" + whole.SharedDir + "/backup"
)

var features = []feature{
	{name: oldLevelFeature, setUp: holdLevel, burst: raiseLevel},
	{name: previousLevelFeature},
	{name: "zones", flags: func(m *member) []string { return []string{fmt.Sprint("--zone=z", m.Number%3)} }},
	{name: "backup", setUp: startBackup, check: checkBackup},
	{name: tenantFeature, flags: func(*member) []string { return []string{"--tenant-ports=23800-23809"} }, setUp: moveIntoTenant},
	// The token TTL is longer than any simulated clock jump, so that tokens never expire.
	{name: "auth", flags: func(*member) []string { return []string{"--auth-token-ttl=1000000"} },
		setUp: enableAuth, work: changePermissions},
	// With slow copies, copyUnderWrites replaces one episode.
	{name: slowCopiesFeature, flags: func(*member) []string { return briefRetention }, setUp: slowDownCopies, check: countCopies},
	{name: "leases", work: useLeases, check: checkLeasesExpire},
	{name: "locks", work: contendForLock, check: checkLeasesExpire},
	{name: "undo", work: undoChanges},
	{name: "roles", burst: addRoles, check: checkRoles},
	{name: "progress", work: followProgress},
	// large-values, read-options and range-streams modify the requests that the simulation's
	// regular clients send. variedKV implements these three features.
	{name: "large-values", work: listWithoutValues},
	{name: "read-options", work: listWithoutValues},
	{name: "range-streams"},
	{name: "hot-keys", burst: contendForHotKeys},
	{name: "hot-ranges", burst: contendForHotRange},
	{name: "get-bursts", burst: getConcurrently, check: countFollowerGets},
	{name: "leased-txns", burst: putWithLease, check: checkLeasesExpire},
	{name: "bulk-deletes", burst: deleteInBulk},
	// With the quota feature, the simulation replaces one of its fault injections with a call of
	// exceedQuota.
	{name: "quota", flags: func(*member) []string { return []string{fmt.Sprint("--quota-backend-bytes=", quotaBytes)} }},
	{name: "no-retention", setUp: func(r *round) { r.changeSetting("history-seconds", "0") }},
	{name: "hashkv", accompany: hashDuringOperation},
	{name: "snapshots", burst: saveSnapshot, check: restoreSnapshot},
	{name: "force-new-cluster"},
	{name: "wal-dir", flags: func(*member) []string { return []string{walFlag} }},
	{name: "history", work: readHistory},
	{name: "damaged-stores", check: damageStores},
	{name: "bad-starts", check: startBadly},
	{name: "growth", check: growStore},
	// Run the corruption check often. If it raised a false alarm, all writes would stop and the
	// round would fail.
	{name: "diagnostics", flags: func(*member) []string { return []string{"--corrupt-check-time=5s"} }, work: diagnose, check: checkDiagnoses},
}

// repeat starts a workload that runs step until the round ends. Errors from step are ignored,
// because faults cause them. A step that finds a violation must fail the round itself.
func (r *round) repeat(name string, step func(ctx context.Context, rng *rand.Rand, n int) error) {
	rng := r.newRand()
	r.working.Go(func() {
		for n := 0; !r.stopped(); n++ {
			if err := within(callTimeout, func(ctx context.Context) error { return step(ctx, rng, n) }); err != nil {
				r.Note("%s: step %d was interrupted: %v", name, n, err)
			} else {
				r.Counts[name]++
			}
			time.Sleep(between(rng, 100*time.Millisecond, 2*time.Second))
		}
	})
}

func useLeases(r *round) {
	for _, m := range r.gateways() {
		c := r.newClient(m)
		r.working.Go(func() { c.UseLeases(m.cli, r.stop) })
	}
}

func checkLeasesExpire(r *round) {
	r.until(recoveryTimeout, "all leases expire", func(ctx context.Context) error { return traffic.NoLeases(ctx, r.members[0].cli) })
}

// moveIntoTenant creates a tenant and reconnects all clients to it, so that the rest of the round
// tests the tenant instead of the host cluster.
func moveIntoTenant(r *round) {
	var port int
	r.until(recoveryTimeout, "creating a tenant", func(ctx context.Context) error {
		admin := kvdpb.NewTenantAdminClient(r.members[0].cli.ActiveConnection())
		created, err := admin.Create(ctx, &kvdpb.TenantCreateRequest{Name: tenantName})
		if err != nil {
			return err
		}
		u, err := url.Parse(created.Tenant.ClientUrls[0])
		if err == nil {
			port, err = strconv.Atoi(u.Port())
		}
		return err
	})
	r.reconnect(func(m *member) string { return m.URL(port) }, "")
	for _, key := range r.splitKeys {
		r.until(recoveryTimeout, "splitting the tenant", func(ctx context.Context) error {
			shards, _ := r.members[0].shards(callTimeout)
			if slices.ContainsFunc(shards, func(s *kvdpb.ShardInfo) bool { return string(s.Start) == key }) {
				return nil
			}
			_, err := r.members[0].admin().Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte(key)})
			return err
		})
	}
}

func startBackup(r *round) {
	r.shareDirectory("backup")
	r.chooseBackupFormat()
	r.changeSetting("backup-target", backupTarget)
}

// chooseBackupFormat selects compressed base snapshots for odd seeds. By default, stores as small
// as the simulation's use etcd's format.
func (r *round) chooseBackupFormat() {
	if r.seed%2 == 1 {
		r.changeSetting("backup-format", "compressed")
	}
}

// shareDirectory creates a directory that all machines can use.
func (r *round) shareDirectory(name string) {
	at, _ := r.Shared.Resolve(r.Shared.Root, name, false)
	if _, errno := r.Shared.Create(at, true, ""); errno != 0 {
		r.Fail("creating the directory %s: %v", name, errno)
	}
}

func (r *round) changeSetting(name, value string) {
	r.until(recoveryTimeout, "changing the setting "+name, func(ctx context.Context) error {
		_, err := r.members[0].admin().ChangeSetting(ctx, &kvdpb.ChangeSettingRequest{Name: name, Value: value})
		return err
	})
}

// setReplicas sets the number of replicas, and waits until every shard has that many.
func (r *round) setReplicas(n int) {
	r.changeSetting("replicas", fmt.Sprint(n))
	r.until(completionTimeout, fmt.Sprintf("every shard has %d replicas", n), func(ctx context.Context) error {
		list, err := r.members[0].admin().List(ctx, &kvdpb.ShardListRequest{})
		for _, s := range list.GetShards() {
			if len(s.Replicas) != n {
				return fmt.Errorf("shard %d has %d", s.Id, len(s.Replicas))
			}
		}
		return err
	})
}

// mayRunOutOfSpace reports whether this round can fill a disk or exceed the quota. The cluster may
// then discard history before the continuous backup has stored it.
func (r *round) mayRunOutOfSpace() bool {
	return r.has("full-disk") || r.has("low-disk") || r.has("quota")
}

// checkBackup checks that the host cluster's backup has stored every revision, and restores it.
func checkBackup(r *round) {
	if r.has(tenantFeature) {
		return
	}
	var stored int64
	r.until(completionTimeout, "the backup catches up", func(ctx context.Context) error {
		status, err := r.members[0].admin().Status(ctx, &kvdpb.StatusRequest{})
		if err != nil {
			return err
		}
		for _, m := range status.Members {
			if report := m.GetReport().GetArchiver(); report.GetWriting() {
				gap := report.GapTo != 0 && !r.mayRunOutOfSpace()
				// With slow copies, the first snapshot can take longer than the episodes.
				noSnapshot := report.BaseRevision == 0 && !r.mayRunOutOfSpace()
				if report.Revision < r.watchers.Position() || report.Error != "" || gap || noSnapshot {
					return fmt.Errorf("the store is at revision %d, and %s reports {%v}", r.watchers.Position(), m.Name, report)
				}
				stored = report.Revision
				return nil
			}
		}
		return errors.New("no member writes the backup")
	})
	if !r.mayRunOutOfSpace() {
		r.restoreBackup(stored)
	}
}
