package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// idleGrace is how far a healthy tenant's backup may lag behind its host cluster's backup. Some
	// lag is normal, because an idle tenant stores only one heartbeat per minute.
	idleGrace  = 75 * time.Second
	timeFormat = "2006-01-02 15:04:05 MST"
)

// Tenant is the backup of one tenant, stored within its host cluster's backup. Restoring or
// renaming a tenant starts a new such backup, so several Tenant values can have the same name.
type Tenant struct {
	Backup
	Name      string
	ClusterID uint64
	host      *Backup
	marked    markers
}

// errNotIncluded means that a host cluster's backup has no files of a tenant.
var errNotIncluded = errors.New("it is not in this backup: its files are missing, or the backup did not include tenants")

// Tenants returns the backups of all present and former tenants with the given name, or of all
// tenants if name is empty. They are sorted by name, and then newest first.
func (b *Backup) Tenants(ctx context.Context, name string) (all []*Tenant, err error) {
	if b.dir != "" {
		return nil, nil // b is itself a tenant's backup
	}
	marked := markers{}
	dirs, err := archive.FormerTenants(ctx, narrowed{b.Store, name, marked}, b.ID(), nil)
	var shared archive.SharedHeartbeats
	if len(dirs) > 0 && b.Where.Bucket != "" {
		shared, err = archive.ReadSharedHeartbeats(ctx, b.Store, b.ID())
	}
	for dir, lines := range dirs {
		if found, id, ok := parseTenantDir(dir); ok && cmp.Or(name, found) == found {
			place := archive.Place{Store: view{b.Store, dir + "/"}, Keys: b.Keys, LostState: b.LostState}
			t := &Tenant{Backup{Place: place, dir: dir + "/", Where: archive.TenantTarget(b.Where, found, id)}, found, id, b, marked}
			t.followHost(lines)
			if len(t.Timelines) > 0 {
				t.Store = view{shared.Extend(ctx, dir, t.Timelines, b.Store, dir+"/"), dir + "/"}
				all = append(all, t)
			}
		}
	}
	slices.SortFunc(all, func(a, b *Tenant) int { return cmp.Or(cmp.Compare(a.Name, b.Name), b.begin().Compare(a.begin())) })
	return all, err
}

// HasTenants reports whether the backup is known to hold tenants.
func (b *Backup) HasTenants(ctx context.Context) bool {
	found := errors.New("found")
	dir := path.Dir(archive.TenantTarget(backuptarget.Target{}, "", 0).Prefix) + "/"
	return errors.Is(b.List(ctx, dir, func(f store.File) error {
		if strings.Contains(f.Name, fmt.Sprintf("/%016x-", b.ID())) {
			return found
		}
		return nil
	}), found)
}

func parseTenantDir(dir string) (name string, id uint64, ok bool) {
	dir = path.Base(dir)
	i := strings.LastIndexByte(dir, '-')
	id, err := strconv.ParseUint(dir[i+1:], 16, 64)
	return dir[:max(i, 0)], id, i > 0 && err == nil
}

// narrowed is a store.Store whose List appends a tenant name to the requested prefix, so that it
// skips most other tenants' files. It also collects the corruption markers that it lists.
type narrowed struct {
	store.Store
	name   string
	marked markers
}

// List implements store.Store.
func (n narrowed) List(ctx context.Context, prefix string, fn func(store.File) error) error {
	return n.Store.List(ctx, prefix+n.name, func(f store.File) error { return cmp.Or(n.marked.add(f), fn(f)) })
}

// begin returns the first time that can be restored from the tenant's backup. If nothing can be
// restored, it returns the time at which the backup ends.
func (t *Tenant) begin() time.Time {
	if windows := t.Windows(); len(windows) > 0 {
		return windows[0].From.Time
	}
	return t.End()
}

func (t *Tenant) is(record *kvdpb.ArchiveTenant) bool {
	return t.Name == record.GetName() && t.ClusterID == record.GetClusterId()
}

func findTenant(all []*Tenant, record *kvdpb.ArchiveTenant) *Tenant {
	if i := slices.IndexFunc(all, func(t *Tenant) bool { return t.is(record) }); i >= 0 {
		return all[i]
	}
	return nil
}

func recordNamed(config *kvdpb.ArchiveConfig, name string) *kvdpb.ArchiveTenant {
	if i := slices.IndexFunc(config.GetTenants(), func(t *kvdpb.ArchiveTenant) bool { return t.Name == name }); i >= 0 {
		return config.Tenants[i]
	}
	return nil
}

// Resolve finds the timeline and the revision for a restore point in the tenant's backup. If the
// time is shortly after the tenant's backup ends, but still within the host cluster's backup, it
// returns the tenant's newest state and a warning.
func (t *Tenant) Resolve(ctx context.Context, p archive.Point) (w archive.Wanted, warning string, err error) {
	if late := p.Time.Sub(t.End()); late > 0 && late <= idleGrace && !p.Time.After(t.host.End()) {
		p.Time, warning = time.Time{}, fmt.Sprintf("its backup ends %s before that time, so this is its last stored state. "+
			"That is normal for an idle tenant, but if its backup was failing then, later changes are missing",
			max(late.Round(time.Second), time.Second))
	}
	w, err = t.Backup.Resolve(ctx, p)
	return w, warning, err
}

// Named returns the backup of the tenant that had the given name at the given time. If the time is
// zero, it uses the last tenant with that name.
//
// Named returns nil if b does not appear to include any tenants. In that case, b may be a tenant's
// own backup instead of a host cluster's.
func (b *Backup) Named(ctx context.Context, name string, at time.Time) (*Tenant, error) {
	if err := b.unambiguous(); err != nil {
		return nil, err
	}
	all, err := b.Tenants(ctx, name)
	if err != nil {
		return nil, err
	}
	config, err := b.configAt(ctx, at)
	switch record := recordNamed(config, name); {
	case len(all) == 0 && len(config.GetTenants()) == 0 && config.GetSettings()[tenantsSetting] != "on":
		if errors.Is(err, archive.ErrNoConfig) {
			err = nil
		}
		return nil, err
	case len(all) == 0 || record != nil && findTenant(all, record) == nil:
		return nil, fmt.Errorf("%s is the backup of a host cluster, and has no files of tenant %s. "+
			"To list its tenants, run kvctl backup list with no tenant selected", b.Where, name)
	case record != nil && (!at.IsZero() && !at.After(b.End()) || all[0].begin().UnixMilli() <= config.AtMs || all[0].mayBeOfTwin()):
		// Several tenants may have had this name. Use the tenant that the host cluster's recorded
		// configuration lists. It may not have the newest backup, because an older tenant may have
		// been undeleted. The exception is a tenant whose backup began after the configuration was
		// recorded: the search after this switch finds that tenant by time.
		return findTenant(all, record), nil
	}
	i := slices.IndexFunc(all, func(t *Tenant) bool { return at.IsZero() || !t.begin().After(at) })
	return all[max(i, 0)], nil
}

var errNoRecord = errors.New("the host cluster's backup has no record of its port, client CA and limits at that time")

// record returns the tenant's port, client CA and limits at the given time, from the host cluster's
// backup, or from the tenant's if that is newer. For the zero time, it returns the last values.
func (t *Tenant) record(ctx context.Context, at time.Time) (*kvdpb.ArchiveTenant, error) {
	if t.outlastsHost() && (at.IsZero() || at.After(t.host.End())) {
		if own, err := t.lateConfig(ctx, nil, at); own != nil || storageFailed(err) {
			return own.GetRecord(), err
		}
	}
	if at.IsZero() {
		at = t.End().Add(idleGrace)
	}
	for {
		config, err := t.host.configAt(ctx, at)
		if err != nil {
			return nil, err
		}
		if i := slices.IndexFunc(config.Tenants, t.is); i >= 0 {
			return config.Tenants[i], nil
		}
		since := time.UnixMilli(config.AtMs)
		if since.After(at) || since.Before(t.begin().Add(-idleGrace)) {
			return nil, errNoRecord
		}
		at = since.Add(-time.Millisecond)
	}
}

// Namesakes returns a hint for error messages, which lists the backups of other tenants that had
// the same name as b's tenant. The hint begins with a newline. It is empty if there are no such
// tenants, or if b is not a tenant's backup within a host cluster's backup.
func (b *Backup) Namesakes(ctx context.Context) string {
	name, id, ok := parseTenantDir(b.Where.Directory + b.Where.Prefix)
	if !ok || !archive.IsTenantTarget(b.Where.String()) {
		return ""
	}
	host := &Backup{Where: hostTarget(b.Where), Timelines: b.Timelines, tree: archive.NewTimelineTree(nil)}
	var err error
	if host.Store, err = store.Open(ctx, host.Where); err != nil {
		return ""
	}
	all, _ := host.Tenants(ctx, name) // ignore the error, because the result is only a hint
	text := ""
	for _, t := range all {
		for _, w := range t.Windows() {
			if t.ClusterID != id {
				text += fmt.Sprintf("\n  %s   %s", t.Where, w)
			}
		}
	}
	if text == "" {
		return ""
	}
	return fmt.Sprintf("\nOther states of a tenant named %s, for example from before it was restored, are in:%s", name, text)
}

// hostTarget returns the host cluster's backup target, given the target of one of its tenants. It
// is the inverse of archive.TenantTarget.
func hostTarget(t backuptarget.Target) backuptarget.Target {
	if t.Directory != "" {
		t.Directory = path.Dir(path.Dir(t.Directory))
	} else if t.Prefix = path.Dir(path.Dir(t.Prefix)); t.Prefix == "." {
		t.Prefix = ""
	}
	return t
}

// AsTenant checks whether b is a tenant's part of a host cluster's backup. If so, it returns the
// URL of the host cluster's backup and the tenant's name.
func (b *Backup) AsTenant() (host, name string, ok bool) {
	name, _, ok = parseTenantDir(b.Where.Directory + b.Where.Prefix)
	return hostTarget(b.Where).String(), name, ok && archive.IsTenantTarget(b.Where.String())
}

// The tenants' backups continue while the host cluster's backup fails, or pauses for a migration.
// The host cluster's last list of tenants is then outdated, so each tenant stores its own record.

// rosterEntry is a tenant that a rebuild has to bring back.
type rosterEntry struct {
	*kvdpb.ArchiveTenant
	// lateMs is the time of the record if the host cluster's backup lacks it, and otherwise 0.
	lateMs int64
	// err says why the record may be incomplete.
	err error
}

// roster returns the tenants in config, which is the host cluster's configuration at the given
// time. For the zero time, it adds what the tenants have recorded since.
func (b *Backup) roster(ctx context.Context, config *kvdpb.ArchiveConfig, stored []*Tenant, at time.Time) (all []rosterEntry) {
	for _, record := range config.GetTenants() {
		all = append(all, rosterEntry{ArchiveTenant: record})
	}
	if !at.IsZero() || config == nil {
		return all
	}
	var late []rosterEntry
	for _, t := range stored {
		if !t.outlastsHost() {
			continue
		}
		known := recordNamed(config, t.Name)
		entry := rosterEntry{&kvdpb.ArchiveTenant{Name: t.Name, ClusterId: t.ClusterID}, t.End().UnixMilli(), nil}
		own, err := t.lateConfig(ctx, config, at)
		switch created := !t.is(known) && t.begin().After(b.End()); {
		case own != nil && sameRecord(own.Record, known):
			continue
		case own != nil:
			entry.ArchiveTenant, entry.lateMs = own.Record, own.AtMs
		case storageFailed(err) && t.is(known):
			entry.ArchiveTenant, entry.err = known, err
		case created && (err != nil || archive.WriterOf(t.Timelines[0]).Incarnation == 0 && len(t.Windows()) > 0):
			entry.err = fmt.Errorf("it was created after the host cluster's backup ended: %w. Restore its data from %s "+
				"with kvctl backup restore and kvctl tenant restore", cmp.Or(err, errNoRecord), t.Where)
		default:
			continue
		}
		late = append(late, entry)
	}
	slices.SortStableFunc(late, func(a, b rosterEntry) int { return cmp.Compare(a.lateMs, b.lateMs) })
	for _, next := range late { // a restore keeps a tenant's name, and a rename keeps its cluster ID
		all = append(slices.DeleteFunc(all, func(e rosterEntry) bool { return e.Name == next.Name || e.ClusterId == next.ClusterId }), next)
	}
	return all
}

// sameRecord compares two records, except for the port number, which depends on the member.
func sameRecord(a, b *kvdpb.ArchiveTenant) bool {
	a = proto.CloneOf(a)
	a.Port = b.GetPort()
	return proto.Equal(a, b)
}

// outlastsHost reports whether the tenant's backup continued after its host cluster's had ended.
func (t *Tenant) outlastsHost() bool {
	host := t.host
	return t.End().After(host.End()) && len(newestFirst(host.tree.Succession(host.Timelines[0]))) == 1 &&
		!host.tree.ForeignHost(host.Timelines[:1])(t.Timelines[0]) && !t.mayBeOfTwin()
}

// lateConfig returns the tenant's configuration at the given time if it holds a record that is
// newer than the host cluster's backup, whose last configuration is host. Otherwise it returns nil.
func (t *Tenant) lateConfig(ctx context.Context, host *kvdpb.ArchiveConfig, at time.Time) (*kvdpb.ArchiveConfig, error) {
	own, err := t.configAt(ctx, at)
	if errors.Is(err, archive.ErrNoConfig) {
		return nil, nil
	}
	if err != nil || !t.is(own.Record) || own.AtMs <= max(t.host.End().UnixMilli(), host.GetAtMs()) {
		return nil, err
	}
	return own, nil
}

// ErrOtherOwner means that a backup is not that of the selected tenant.
var ErrOtherOwner = errors.New("is not its backup")

// CheckOwner checks that b itself is a backup of the tenant that has the given name, or had it at
// the given time. It returns ErrOtherOwner if it is not, and another error if that is unknown.
func (b *Backup) CheckOwner(ctx context.Context, name string, at time.Time) error {
	_, owner, included := b.AsTenant()
	if !included {
		owner = ""
		for _, when := range slices.Compact([]time.Time{at, {}}) {
			// An unreadable configuration leaves the owner unknown.
			if config, _ := b.configAt(ctx, when); owner != name {
				owner = cmp.Or(config.GetRecord().GetName(), owner)
			}
		}
	}
	switch w := archive.WriterOf(b.Timelines[0]); {
	case owner == name:
		return nil
	case owner != "":
		return fmt.Errorf("tenant %s is selected, but %s %w: it holds tenant %s", name, b.Where, ErrOtherOwner, owner)
	case w.Incarnation != 0 && w.Host == 0:
		return fmt.Errorf("tenant %s is selected, but %s %w: it holds a cluster without tenants", name, b.Where, ErrOtherOwner)
	}
	return fmt.Errorf("tenant %s is selected, but %s does not record whether it is that tenant's backup", name, b.Where)
}
