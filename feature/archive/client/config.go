package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// hostLimit is the name of the rate limit that the host cluster imposes on a tenant, as it appears
// in the tenant's own list of limits.
const hostLimit = "tenant"

// readConfig reads the settings and rate limits of a tenant, or of the host cluster if tenant is
// empty.
func readConfig(ctx context.Context, f tenantclient.Fleet, tenant string) (*kvdpb.ArchiveConfig, error) {
	config := &kvdpb.ArchiveConfig{Settings: map[string]string{}}
	return config, f.In(ctx, tenant, func(ctx context.Context, conn tenantclient.Conn) error {
		admin := kvdpb.NewShardAdminClient(conn)
		settings, err := admin.Settings(ctx, &kvdpb.SettingsRequest{})
		if err != nil {
			return err
		}
		for _, s := range settings.Settings {
			if s.Set {
				config.Settings[s.Name] = s.Value
			}
		}
		limits, err := admin.Limits(ctx, &kvdpb.LimitsRequest{})
		for _, l := range limits.GetLimits() {
			if tenant == "" || l.Limit.GetName() != hostLimit {
				config.Limits = append(config.Limits, l.Limit)
			}
		}
		return err
	})
}

// missingConfig returns the rate limits and settings in wanted that are missing or different in
// current. It leaves out the settings that start a backup. current may be nil.
func missingConfig(current, wanted *kvdpb.ArchiveConfig) *kvdpb.ArchiveConfig {
	missing := &kvdpb.ArchiveConfig{Settings: map[string]string{}}
	for name, value := range wanted.GetSettings() {
		if have, set := current.GetSettings()[name]; !startsBackup(name) && (!set || have != value) {
			missing.Settings[name] = value
		}
	}
	for _, l := range wanted.GetLimits() {
		if !slices.ContainsFunc(current.GetLimits(), func(have *kvdpb.Limit) bool { return proto.Equal(have, l) }) {
			missing.Limits = append(missing.Limits, l)
		}
	}
	return missing
}

// startsBackup reports whether a setting is part of the request that backupOf builds.
func startsBackup(name string) bool {
	return name == targetSetting || name == keysSetting || name == keepSetting || name == tenantsSetting
}

// describeConfig returns one line of text for each setting and rate limit in config.
func describeConfig(config *kvdpb.ArchiveConfig) (changes []string) {
	for _, name := range slices.Sorted(maps.Keys(config.GetSettings())) {
		changes = append(changes, fmt.Sprintf("settings.%s: %s", name, config.Settings[name]))
	}
	for _, l := range config.GetLimits() {
		changes = append(changes, "rate limit "+l.Name)
	}
	return changes
}

// applyConfig sets the settings and rate limits of a tenant, or of the host cluster if tenant is
// empty.
func applyConfig(ctx context.Context, f tenantclient.Fleet, tenant string, config *kvdpb.ArchiveConfig) error {
	if len(describeConfig(config)) == 0 {
		return nil
	}
	return f.In(ctx, tenant, func(ctx context.Context, conn tenantclient.Conn) error {
		admin := kvdpb.NewShardAdminClient(conn)
		var errs []error
		for _, name := range slices.Sorted(maps.Keys(config.Settings)) {
			if _, err := admin.ChangeSetting(ctx, &kvdpb.ChangeSettingRequest{Name: name, Value: config.Settings[name]}); err != nil {
				errs = append(errs, fmt.Errorf("cannot set %s to %s: %w", name, config.Settings[name], tenantclient.Plain(err)))
			}
		}
		for _, l := range config.Limits {
			req := &kvdpb.LimitSetRequest{
				Name: l.Name, Prefix: append([]byte{}, l.Prefix...), User: &l.User, Requests: &l.Requests, Writes: &l.Writes, Bytes: &l.Bytes,
			}
			if _, err := admin.SetLimit(ctx, req); err != nil {
				errs = append(errs, fmt.Errorf("cannot set the rate limit %q: %w", l.Name, tenantclient.Plain(err)))
			}
		}
		return errors.Join(errs...)
	})
}

// backupOf builds the request that starts a continuous backup with the backup-* settings in config.
// The request's Target is empty if config has no backup.
func backupOf(config *kvdpb.ArchiveConfig) *kvdpb.BackupChangeRequest {
	s := config.GetSettings()
	// Always set EncryptTo. An explicit empty value tells the members that an unencrypted backup is
	// intended.
	req := &kvdpb.BackupChangeRequest{Target: s[targetSetting], EncryptTo: new(s[keysSetting])}
	if days, err := strconv.ParseUint(s[keepSetting], 10, 32); err == nil {
		req.KeepDays = new(uint32(days))
	}
	if value, set := s[tenantsSetting]; set {
		req.Tenants = new(value == "on")
	}
	return req
}

// KeepingConfig calls restore, which replaces the named tenant from a snapshot. It then gives the
// new tenant the settings, rate limits and continuous backup of the old tenant, because snapshots
// contain none of these.
func KeepingConfig(ctx context.Context, f tenantclient.Fleet, name string, note Printer, restore func() error) error {
	config, unread := readConfig(ctx, f, name)
	if err := restore(); err != nil {
		return err
	}
	if unread != nil {
		note("Warning: the settings, rate limits and backup of the previous tenant could not be read, and are not carried over: %v", unread)
		return nil
	}
	err := applyConfig(ctx, f, name, missingConfig(nil, config))
	backup := backupOf(config)
	backup.SkipCheck = true
	if backup.Target != "" || config.Settings[keysSetting] != "" || backup.KeepDays != nil {
		err = errors.Join(err, changeBackup(ctx, f, name, backup, note))
	}
	if err != nil {
		return fmt.Errorf("the tenant was restored, but not all of its settings: %w", err)
	}
	if backup.Target != "" {
		note("The tenant's backup continues in a new timeline. To restore from it, choose the timeline with --timeline.")
	}
	return nil
}
