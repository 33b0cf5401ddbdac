package simulation

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/archive"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

const (
	// timeAccuracy is the allowed error of a point-in-time restore. The documentation promises
	// "about one second".
	timeAccuracy = 1500 * time.Millisecond
	// substituteTTL is the TTL, in seconds, of a restored lease whose real TTL is unknown. That
	// happens if the lease ended before the backup could record its TTL.
	substituteTTL = 5
	hostFile      = whole.SharedDir + "/host.db"
)

// claim is what kvd reports about a restore of the host cluster or of one tenant, such as the point
// in time that it restored. The test checks the restored data against this report.
type claim struct {
	// period bounds the point in time that was restored. The restored state must match the original
	// state at some instant in this period.
	period
	// id is the cluster ID of the tenant in the backup.
	id uint64
	// uncertain is set if kvd has warned that the restored users, leases or configuration may be
	// older than the requested point in time.
	uncertain bool
	// expiring lists the restored leases whose TTL is substituteTTL. These leases and their keys
	// may expire at any time during the check.
	expiring []int64
	// skip lists the state entries that are left out of the comparison with the model.
	skip []string
}

// rebuildCluster restores the backup on new machines, and compares the result with the model. If
// complete is set, the backup must contain every change.
func (r *rebuildRound) rebuildCluster(complete bool) {
	r.lostAt = time.Now()
	r.readCatalog()
	if len(r.restorable) == 0 {
		if complete {
			r.Fail("the backup has every change, but its catalog has no restorable time")
		}
		r.Counts["backups without a restorable time"]++ // for example, a tenant had no snapshot yet
		return
	}
	var at time.Time
	if !complete || r.rng.IntN(3) > 0 {
		at = r.chooseTime()
	}
	claims := r.restoreFiles(at)
	r.startRestoredCluster()
	rebuild := rebuildWith(backupclient.Rebuild{At: at}, 0)
	r.must("backup rebuild", r.persist("backup rebuild", 6+4*len(claims), 15*len(claims), rebuild))
	r.compareCluster(claims)
	r.checkResumedBackup(claims[""])
	if r.rng.IntN(3) == 0 {
		r.replaceOneTenant()
	} else {
		r.checkRetiredPorts(claims[""])
	}
}

// readCatalog reads the backup's ID, end time and restorable periods, as "kvctl backup list" does.
func (r *rebuildRound) readCatalog() {
	r.must("backup list", r.invoke(&interruption{}, func(ctx context.Context, v invocation) error {
		b, err := v.open(ctx, backupclient.Selection{})
		if err != nil {
			return err
		}
		overview, err := b.Overview(ctx)
		if err != nil {
			return err
		}
		for _, part := range append(overview.Parts, backupclient.Part{URL: "everything", Periods: overview.Complete}) {
			for _, p := range part.Periods {
				r.Note("restorable from %.3f to %.3f: %s", r.seconds(p.From), r.seconds(p.To), part.URL)
			}
		}
		r.backupID, r.backupEnd, r.restorable = b.ID(), b.End(), overview.Complete
		return nil
	}))
}

// replaceOneTenant restores one tenant of the rebuilt cluster to another point in time, and
// compares that tenant with the model.
func (r *rebuildRound) replaceOneTenant() {
	at := r.chooseTime()
	claims := r.restoreFiles(at)
	name := pick(r.rng, slices.Sorted(maps.Keys(claims))[1:])
	c := claims[name]
	model := r.byID[c.id]
	if slices.ContainsFunc(r.listTenants(), func(t *kvdpb.TenantStatus) bool { return t.PortNumber == model.port && t.Tenant.Name != name }) {
		return // the tenant was renamed between the two times, so its port is taken
	}
	options := backupclient.Rebuild{At: at, Only: []string{name}, Replace: true}
	r.must("backup rebuild --only", r.persist("backup rebuild --only", 8, 15, rebuildWith(options, r.backupID)))
	record, got := "", r.readState(name)
	for _, t := range r.listTenants() {
		if t.Tenant.Name == name {
			record = describeTenant(c.id, t.PortNumber, t.Tenant.Limits.GetWatches())
		}
	}
	r.compareEntry("the host cluster", r.host, tenantPrefix+name, record, claims[""])
	if own := settingPrefix + "backup-target"; got[own] != "" {
		c.skip = append(c.skip, own) // do not compare this setting: the replaced tenant's backup continues
	}
	r.compareStore("the replaced tenant "+name, model, got, c)
}

// chooseTime returns a random time that the backup's catalog lists as restorable. It is often the
// first or last instant of a restorable period.
func (r *rebuildRound) chooseTime() time.Time {
	var times []time.Time
	for _, p := range r.restorable {
		times = append(times, p.From, p.To)
		for at := p.From; at.Before(p.To); at = at.Add(between(r.rng, 500*time.Millisecond, 2*time.Second)) {
			times = append(times, at.Truncate(time.Millisecond))
		}
	}
	at := times[max(r.rng.IntN(len(times)), r.rng.IntN(len(times)))] // later times have more data
	r.Note("the chosen time is %.3f", r.seconds(at))
	return at
}

// seconds converts a time to virtual seconds since the start of the simulation, as the log prints
// times.
func (r *rebuildRound) seconds(t time.Time) float64 { return (r.Now() - time.Since(t)).Seconds() }

// restoreFiles restores the backups of the host cluster and of each tenant into snapshot files, as
// "kvctl backup restore" does. It keeps only the host cluster's file. If the given time is zero, it
// restores the newest state, which must contain every change.
func (r *rebuildRound) restoreFiles(at time.Time) (claims map[string]*claim) {
	r.must("backup restore", r.invoke(&interruption{}, func(ctx context.Context, v invocation) error {
		b, err := v.open(ctx, backupclient.Selection{Cluster: r.backupID})
		if err == nil {
			claims, err = v.restoreEach(ctx, b, at)
		}
		return err
	}))
	return claims
}

func (v invocation) restoreEach(ctx context.Context, b *backupclient.Backup, at time.Time) (map[string]*claim, error) {
	around := func(t time.Time) period {
		if t.IsZero() {
			return period{v.lostAt, v.lostAt}
		}
		return period{t.Add(-timeAccuracy), t.Add(timeAccuracy)}
	}
	wanted, err := b.Resolve(ctx, archive.Point{Time: at})
	if err != nil {
		return nil, err
	}
	claims := map[string]*claim{"": {period: around(at)}}
	config, err := claims[""].restore(ctx, wanted, hostFile)
	if err != nil {
		return nil, err
	}
	stored, err := b.Tenants(ctx, "")
	if err != nil {
		return nil, err
	}
	for _, record := range config.Tenants {
		i := slices.IndexFunc(stored, func(t *backupclient.Tenant) bool { return t.Name == record.Name && t.ClusterID == record.ClusterId })
		if i < 0 {
			return nil, fmt.Errorf("the backup has no files of tenant %s", record.Name)
		}
		c := &claim{period: around(at), id: record.ClusterId}
		wanted, endsEarlier, err := stored[i].Resolve(ctx, archive.Point{Time: at})
		if err == nil {
			_, err = c.restore(ctx, wanted, v.tempDir+"/tenant.db")
		}
		if err != nil {
			return nil, fmt.Errorf("tenant %s: %w", record.Name, err)
		}
		claims[record.Name] = c
		if endsEarlier != "" {
			c.from = around(stored[i].End()).from
			v.Counts["tenants whose backup ends earlier"]++
		}
	}
	return claims, nil
}

func (c *claim) restore(ctx context.Context, wanted archive.Wanted, file string) (*kvdpb.ArchiveConfig, error) {
	done, err := archive.Restore(ctx, archive.Restoring{Wanted: wanted, Output: file})
	if err != nil {
		return nil, err
	}
	config, err := archive.ReadConfig(ctx, wanted)
	if err != nil {
		return nil, err
	}
	c.uncertain = config.Uncertain || done.Warnings != ""
	reader, err := etcdfile.Open(file)
	if err != nil {
		return nil, err
	}
	return config, errors.Join(reader.Leases(ctx, func(l etcdfile.Lease) error {
		if l.TTL == substituteTTL {
			c.expiring = append(c.expiring, l.ID)
		}
		return nil
	}), reader.Close())
}

// startRestoredCluster replaces the members with new ones, which are restored from the host
// cluster's snapshot file (hostFile).
func (r *rebuildRound) startRestoredCluster() {
	r.members, r.crashedAt = nil, time.Time{}
	for range pick(r.rng, []int{1, r.initialMembers}) {
		r.members = append(r.members, r.newMember())
	}
	for _, m := range r.members {
		m.Flags = append(m.Flags, rebuildPorts)
		r.must("snapshot restore", m.Exec(func(root string) error {
			return errorOf(backup.Restore(context.Background(), backup.RestoreConfig{
				File: hostFile, Name: m.Name, DataDir: root + "/data", PeerURLs: []string{m.PeerURL()},
				InitialCluster: strings.TrimPrefix(r.initialCluster(), "--initial-cluster="), InitialClusterToken: "rebuilt",
			}))
		}))
	}
	r.awaitReady("in the second cluster")
	r.reconnect((*member).ClientURL, "")
}

func (r *rebuildRound) readState(name string) (s state) {
	r.until(recoveryTimeout, fmt.Sprintf("reading %q in the second cluster", name), func(ctx context.Context) error {
		s = state{}
		return r.fleet().In(ctx, name, func(ctx context.Context, conn tenantclient.Conn) error {
			return errors.Join(s.readData(ctx, conn), s.readUsers(ctx, conn), s.readConfig(ctx, conn))
		})
	})
	return s
}

func (r *rebuildRound) listTenants() []*kvdpb.TenantStatus {
	tenants, _, err := r.fleet().List(context.Background())
	r.must("listing the tenants", err)
	return tenants
}

func (r *rebuildRound) compareCluster(claims map[string]*claim) {
	host := r.readState("")
	for _, t := range r.listTenants() {
		c := claims[t.Tenant.Name]
		if c == nil || r.byID[c.id] == nil {
			r.Fail("the rebuilt cluster has the unknown tenant %s", t.Tenant.Name)
		}
		host[tenantPrefix+t.Tenant.Name] = describeTenant(c.id, t.PortNumber, t.Tenant.Limits.GetWatches())
		r.compareStore("tenant "+t.Tenant.Name, r.byID[c.id], r.readState(t.Tenant.Name), c)
		r.Counts["tenants compared"]++
	}
	r.compareStore("the host cluster", r.host, host, claims[""])
}

func (r *rebuildRound) compareStore(what string, model *storeModel, got state, c *claim) {
	skip := append([]string{targetEntry, encryptionEntry}, c.skip...)
	for _, id := range c.expiring {
		entry := fmt.Sprint(leasePrefix, id)
		skip = append(skip, entry)
		if model.current()[entry] != "" {
			r.Fail("the rebuilt cluster differs: %s of %s was never revoked, but has a TTL of %d seconds", entry, what, substituteTTL)
		}
	}
	for _, entry := range slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(got)), maps.Keys(model.changes))))) {
		if !slices.Contains(skip, entry) {
			r.compareEntry(what, model, entry, got[entry], c)
		}
	}
}

// compareEntry compares one restored item, such as the keys, the users or a lease, with the test's
// model of the original cluster. The item must have had the restored value at some time in
// c.period. Otherwise the simulation fails.
//
// There is one exception, for items other than the keys: the value may be older if the backup could
// not record a change. kvd must then have printed a warning, unless the change was reverted before
// kvd could notice it.
func (r *rebuildRound) compareEntry(what string, model *storeModel, entry, got string, c *claim) {
	had := func(p period) bool {
		return slices.ContainsFunc(model.during(entry, p), func(value string) bool { return c.lasting(value) == c.lasting(got) })
	}
	if had(c.period) {
		return
	}
	for _, p := range r.unobserved {
		overlaps := !p.from.After(c.to) && !p.to.Before(c.from)
		if entry != keysEntry && overlaps && had(period{p.from, c.to}) && (c.uncertain || had(period{c.from, time.Now()})) {
			r.Counts["unobserved changes"]++
			return
		}
	}
	r.Fail("the rebuilt cluster differs: %s has %s %q, and from %.3f to %.3f the model has %q (kvd warns: %t)",
		what, entry, got, r.seconds(c.from), r.seconds(c.to), model.during(entry, c.period), c.uncertain)
}

// lasting takes a comma-separated list of keys, and removes the keys whose leases may expire during
// the check (c.expiring).
func (c *claim) lasting(value string) string {
	for _, id := range c.expiring {
		value = editList(value, describeLease(id))
	}
	return value
}

// checkResumedBackup checks that the rebuilt cluster resumes the continuous backup, with the most
// recent encryption keys.
func (r *rebuildRound) checkResumedBackup(host *claim) {
	s, newest := r.backupState(), period{r.backupEnd.Add(-timeAccuracy), r.lostAt}
	if s.Target == "" {
		r.compareEntry("the host cluster", r.host, targetEntry, "", host)
		return
	}
	if s.Target != backupTarget {
		r.Fail("the rebuilt cluster differs: its backup goes to %s", s.Target)
	}
	r.compareEntry("the host cluster", r.host, encryptionEntry, describeEncryption(s.Settings), &claim{period: newest})
}

// checkRetiredPorts checks that a new tenant in the rebuilt cluster does not get the port of a
// former tenant.
func (r *rebuildRound) checkRetiredPorts(host *claim) {
	var port uint32
	r.administer("create a tenant in the second cluster", func(ctx context.Context, admin kvdpb.TenantAdminClient) error {
		resp, err := admin.Create(ctx, &kvdpb.TenantCreateRequest{Name: "new"})
		port = resp.GetTenant().GetPortNumber()
		return err
	})
	for _, name := range tenantNames {
		for _, c := range r.host.changes[tenantPrefix+name] {
			observed := c.to.Before(host.from) && !slices.ContainsFunc(r.unobserved, func(p period) bool { return p.contains(c.to) })
			if observed && strings.Contains(c.value, fmt.Sprintf("port %d,", port)) {
				r.Fail("a new tenant has port %d, which belonged to tenant %s", port, name)
			}
		}
	}
}
