package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/internal/feature/backup/timelines"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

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
		case created && (err != nil || timelines.WriterOf(t.Lines[0]).Incarnation == 0 && len(t.Windows()) > 0):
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
	return t.End().After(host.End()) && len(newestFirst(host.tree.Succession(host.Lines[0]))) == 1 &&
		!host.tree.ForeignHost(host.Lines[:1])(t.Lines[0]) && !t.mayBeOfTwin()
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
	switch w := timelines.WriterOf(b.Lines[0]); {
	case owner == name:
		return nil
	case owner != "":
		return fmt.Errorf("tenant %s is selected, but %s %w: it holds tenant %s", name, b.Where, ErrOtherOwner, owner)
	case w.Incarnation != 0 && w.Host == 0:
		return fmt.Errorf("tenant %s is selected, but %s %w: it holds a cluster without tenants", name, b.Where, ErrOtherOwner)
	}
	return fmt.Errorf("tenant %s is selected, but %s does not record whether it is that tenant's backup", name, b.Where)
}
