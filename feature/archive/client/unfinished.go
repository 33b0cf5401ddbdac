package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// This file lets a repeated rebuild finish a tenant restore that was interrupted. A restored tenant
// starts writing its backup immediately. If the rebuild stops before it has applied the tenant's
// settings, the newest state in the backup therefore lacks them. The repeated rebuild takes the
// settings from the backup of the tenant's predecessor, the earlier tenant with the same name.

// recordOf returns a tenant's port, client CA and limits. The host cluster's backup records them
// only some seconds after the tenant is restored. Until then, recordOf reads them from the running
// tenant's status.
func (r *Rebuild) recordOf(ctx context.Context, t *Tenant) (*kvdpb.ArchiveTenant, error) {
	record, unread := t.record(ctx, r.At)
	if !r.At.IsZero() || !errors.Is(unread, errNoRecord) {
		return record, unread
	}
	serving, _, err := r.Fleet.List(ctx)
	for _, s := range serving {
		if own := s.Tenant; own.Name == t.Name && own.ClusterId == t.ClusterID {
			return &kvdpb.ArchiveTenant{
				Name: own.Name, ClusterId: own.ClusterId, PortPosition: own.Port, Port: s.PortNumber, ClientCa: own.ClientCa, Limits: own.Limits,
				Open: own.Open,
			}, nil
		}
	}
	return nil, cmp.Or(err, unread)
}

// completeConfig returns config plus the settings and rate limits that an interrupted rebuild
// failed to apply to the tenant. It takes them from the backup of the previous tenant with the same
// name, and then sets p.predecessor to that backup.
func (r *Rebuild) completeConfig(ctx context.Context, p *tenantPlan, config *kvdpb.ArchiveConfig) (*kvdpb.ArchiveConfig, error) {
	if own := p.existing.GetTenant(); !p.named || !r.At.IsZero() || config == nil || !own.GetRestored() || own.ClusterId != p.from.ClusterID {
		return config, nil
	}
	namesakes, err := r.from.Tenants(ctx, p.record.Name)
	i := slices.IndexFunc(namesakes, func(t *Tenant) bool { return t.is(p.record) }) + 1
	if err != nil || i == 0 || i == len(namesakes) {
		return config, err
	}
	source := &tenantPlan{record: p.record, existing: p.existing, from: namesakes[i], named: true}
	if source.wanted, _, err = source.from.Resolve(ctx, archive.Point{}); err != nil {
		return config, nil // the predecessor's backup is unusable, so no rebuild restored from it
	}
	s, err := r.queryTenant(ctx, source)
	if err != nil && !r.Replace {
		return nil, err
	}
	var old *kvdpb.ArchiveConfig
	finished := true
	if err == nil && s.restoredAt > 0 {
		if old, err = source.from.configAt(ctx, time.Time{}); err == nil {
			finished, err = p.from.everHad(ctx, old)
		}
		if err == nil && !finished {
			err = ruleOutEarlierRestore(ctx, p.from, source, old)
		}
		if storageFailed(err) || errors.Is(err, errUnclearRestore) {
			return nil, err
		}
	}
	if err != nil {
		p.warn(fmt.Sprintf("cannot tell whether its last restore has applied all settings and rate limits: %v", err))
	}
	if err != nil || finished {
		return config, nil
	}
	p.predecessor = source.from
	complete := proto.CloneOf(config)
	complete.Settings = map[string]string{}
	maps.Copy(complete.Settings, old.Settings)
	maps.Copy(complete.Settings, config.Settings)
	complete.Limits = append(complete.Limits, absentLimits(config, old)...)
	return complete, nil
}

var errUnclearRestore = errors.New("it lacks the last settings or rate limits of the tenant that it replaced, " +
	"so its restore was either interrupted or went back to an earlier time")

// ruleOutEarlierRestore returns an error if it is unclear why tenant t lacks some settings. Either
// its restore was interrupted, or the operator deliberately restored it to a time before those
// settings existed. The tenant's revision cannot distinguish the two cases, because settings change
// without a new revision.
func ruleOutEarlierRestore(ctx context.Context, t *Tenant, source *tenantPlan, config *kvdpb.ArchiveConfig) error {
	for {
		before := time.UnixMilli(config.AtMs - 1)
		then, err := source.from.Backup.Resolve(ctx, archive.Point{Time: before})
		if err != nil && storageFailed(err) {
			return err
		}
		if err != nil || then.Revision != source.wanted.Revision {
			return nil
		}
		if config, err = source.from.configAt(ctx, before); err != nil || config.AtMs > before.UnixMilli() {
			return err
		}
		if had, err := t.everHad(ctx, config); err != nil || had {
			return cmp.Or(err, fmt.Errorf("%w. To get them, add --at %s; for another state, add its time",
				errUnclearRestore, source.from.End().UTC().Format(time.RFC3339Nano)))
		}
	}
}

// everHad reports whether the backup ever recorded a configuration that has every setting and rate
// limit named in wanted. If so, any that are missing later were removed on purpose.
func (b *Backup) everHad(ctx context.Context, wanted *kvdpb.ArchiveConfig) (bool, error) {
	hasAll := func(config *kvdpb.ArchiveConfig) bool {
		for name := range wanted.Settings {
			if _, set := config.Settings[name]; !set && (name == targetSetting || !startsBackup(name)) {
				return false
			}
		}
		return len(absentLimits(config, wanted)) == 0
	}
	for _, c := range slices.Backward(b.Timelines) {
		for _, l := range c.Logs {
			if configs, err := b.readConfigs(ctx, c.Timeline, l); err != nil || slices.ContainsFunc(configs, hasAll) {
				return err == nil, err
			}
		}
	}
	return false, nil
}

// absentLimits returns the rate limits of the wanted configuration whose names are missing from
// config.
func absentLimits(config, wanted *kvdpb.ArchiveConfig) []*kvdpb.Limit {
	return slices.DeleteFunc(slices.Clone(wanted.Limits), func(l *kvdpb.Limit) bool {
		return slices.ContainsFunc(config.Limits, func(have *kvdpb.Limit) bool { return have.Name == l.Name })
	})
}
