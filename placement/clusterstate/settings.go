package clusterstate

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Defaults of the cluster's settings.
const (
	DefaultReplicas    = 3
	DefaultMaxChanges  = 4
	defaultSplitBytes  = 512 << 20
	defaultSplitWrites = 20000
	defaultSpreadCPU   = pressure.BusyPercent
	defaultMaxSplits   = 6
	defaultMaxHandOver = 12
	// defaultRepairAfter is how long, in seconds, a member may be down before its replicas are
	// rebuilt elsewhere. It is longer than a restart takes, even on a new machine, because the
	// rebuild is wasted if the member returns.
	defaultRepairAfter = 30 * 60
	// defaultMergeAfter is how long, in seconds, neighboring shards must be idle before they are
	// merged.
	defaultMergeAfter = 10 * 60
	defaultMergeBytes = 16 << 20
	defaultMaxMerges  = 2
	defaultKeepDays   = 30
	// defaultHistory is how long, in seconds, compacted history stays readable.
	defaultHistory = 60 * 60
)

// Allowed ranges of the cluster settings. They are checked only before a command is proposed, never
// when it is applied (see bounds.go).
const (
	maxReplicasSetting = 7
	minSplitBytes      = 1 << 20
	maxSplitBytes      = 1 << 50
	minSplitWrites     = 100
	maxSplitWrites     = 1 << 30
	maxChangesSetting  = 64
	minSpreadCPU       = 10
	maxSpreadCPU       = 100
	maxRate            = 600
	minRepairAfter     = 5
	maxRepairAfter     = 7 * 24 * 60 * 60
	minMergeAfter      = 5
	maxMergeAfter      = 7 * 24 * 60 * 60
	minMergeBytes      = 1 << 20
	maxMergeBytes      = 64 << 20
	maxCopyRate        = 1 << 40
	maxKeepDays        = 3650
	maxHistory         = 30 * 24 * 60 * 60
)

// Setting is a cluster setting as shown to operators.
type Setting struct {
	Name, Value, Default, Description string
	// Set reports whether the value was set explicitly, even if it equals the default.
	Set bool
}

// ErrNoSetting means that no setting has the given name.
var ErrNoSetting = errors.New("no such setting")

// setting describes one field of kvdpb.ClusterSettings.
//
// Like every new field of a command, a new setting needs a compatibility level, and can be set only
// once the cluster has reached that level. The exception is raise-level, which must exist before
// the level rises. The exception is safe for three reasons:
//
//   - kvd's first release preserves unknown settings fields in its state, records and snapshots,
//     and when it changes another setting. So the replicated state is the same everywhere.
//   - No build rejects any value of raise-level.
//   - [State.Apply] does not depend on raise-level.
//
// Later builds stop when they see an unknown field, so no other setting can be added this way.
type setting struct {
	name, description string
	// value returns the effective value, and whether it was set explicitly.
	value func(c *kvdpb.ClusterSettings) (value string, set bool)
	// change parses text into the field, and reset restores the default.
	change func(c *kvdpb.ClusterSettings, text string) error
	reset  func(c *kvdpb.ClusterSettings)
	// check rejects values that are out of range.
	check func(c *kvdpb.ClusterSettings) error
	// auto means that the cluster behaves differently if the default value is set explicitly.
	auto bool
}

func (s setting) withAutoDefault() setting {
	s.auto = true
	return s
}

// Auto is shown in place of the default of a setting for which [HasAutoDefault] is true.
const Auto = "auto"

// HasAutoDefault reports whether the named setting, while it is unset, behaves unlike any value
// that can be set. [Setting] then holds only the closest value. The console has its own list of
// these settings.
func HasAutoDefault(name string) bool {
	return slices.ContainsFunc(settings, func(s setting) bool { return s.name == name && s.auto })
}

// settings are all settings, in the order in which they are shown.
var settings = []setting{
	number("replicas", "number of replicas per shard, if there are enough members; auto is 3, and in new clusters 5 once five members vote",
		DefaultReplicas, 1, maxReplicasSetting,
		func(c *kvdpb.ClusterSettings) **uint32 { return &c.Replicas }, plain).withAutoDefault(),
	toggle("repair", "replace replicas that are missing or are on removed members", true,
		func(c *kvdpb.ClusterSettings) **bool { return &c.Repair }),
	number("repair-after-seconds",
		"how long a member must be down before its replicas are rebuilt on other members, if any are available",
		defaultRepairAfter, minRepairAfter, maxRepairAfter,
		func(c *kvdpb.ClusterSettings) **uint32 { return &c.RepairAfterSeconds }, plain),
	toggle("balance-replicas", "balance replicas and tenants across members, by disk space and by number, and replicas also by load", true,
		func(c *kvdpb.ClusterSettings) **bool { return &c.BalanceReplicas }),
	toggle("owners-follow-sequencer", "place shard owners on the sequencer's member, unless a shard has a preferred owner", true,
		func(c *kvdpb.ClusterSettings) **bool { return &c.OwnersFollowSequencer }),
	toggle("balance-owners",
		"spread shard owners across members if they do not follow the sequencer, or if a member is short of CPU", true,
		func(c *kvdpb.ClusterSettings) **bool { return &c.BalanceOwners }),
	number("spread-owners-cpu", "CPU usage, in percent, at which a member counts as overloaded and its load is spread",
		defaultSpreadCPU, minSpreadCPU, maxSpreadCPU,
		func(c *kvdpb.ClusterSettings) **uint32 { return &c.SpreadOwnersCpu }, plain),
	toggle("split-by-size", "split shards that have grown larger than split-bytes", true,
		func(c *kvdpb.ClusterSettings) **bool { return &c.SplitBySize }),
	number("split-bytes", "shard size that triggers a split; auto grows with the store from 512MiB to 4GiB, and is lower on small disks",
		defaultSplitBytes, minSplitBytes, maxSplitBytes,
		func(c *kvdpb.ClusterSettings) **uint64 { return &c.SplitBytes }, size).withAutoDefault(),
	toggle("split-by-load",
		"split shards whose write rate stays above split-writes; auto splits only the shards of overloaded members, which on does too", false,
		func(c *kvdpb.ClusterSettings) **bool { return &c.SplitByLoad }).withAutoDefault(),
	number("split-writes", "writes per second that trigger a split", defaultSplitWrites, minSplitWrites, maxSplitWrites,
		func(c *kvdpb.ClusterSettings) **uint64 { return &c.SplitWrites }, plain),
	toggle("merge-small",
		"merge neighboring shards that have been idle for merge-after-seconds and together fit in merge-bytes; "+
			"auto only undoes automatic splits", false,
		func(c *kvdpb.ClusterSettings) **bool { return &c.MergeSmall }).withAutoDefault(),
	number("merge-bytes",
		"maximum combined size of idle shards to merge, at most a quarter of split-bytes; auto is 16MiB, and 256MiB after an overload",
		defaultMergeBytes, minMergeBytes, maxMergeBytes,
		func(c *kvdpb.ClusterSettings) **uint64 { return &c.MergeBytes }, size).withAutoDefault(),
	number("merge-after-seconds", "how long neighboring shards must be idle before they are merged",
		defaultMergeAfter, minMergeAfter, maxMergeAfter,
		func(c *kvdpb.ClusterSettings) **uint32 { return &c.MergeAfterSeconds }, plain),
	number("max-changes", "maximum number of concurrent automatic replica changes per eight members",
		DefaultMaxChanges, 1, maxChangesSetting,
		func(c *kvdpb.ClusterSettings) **uint32 { return &c.MaxChanges }, plain),
	number("max-splits-per-minute", "maximum number of automatic splits per minute", defaultMaxSplits, 1, maxRate,
		func(c *kvdpb.ClusterSettings) **uint32 { return &c.MaxSplitsPerMinute }, plain),
	number("max-merges-per-minute", "maximum number of automatic merges per minute", defaultMaxMerges, 1, maxRate,
		func(c *kvdpb.ClusterSettings) **uint32 { return &c.MaxMergesPerMinute }, plain),
	number("max-transfers-per-minute", "maximum number of automatic ownership transfers per minute", defaultMaxHandOver, 1, maxRate,
		func(c *kvdpb.ClusterSettings) **uint32 { return &c.MaxTransfersPerMinute }, plain),
	toggle("raise-level", "enable a release's new features once all members run it; turn off to keep a downgrade possible", true,
		func(c *kvdpb.ClusterSettings) **bool { return &c.RaiseLevel }),
	text("backup-target", "destination of the continuous backup, "+backuptarget.Schemes+"; empty disables the backup", checkTarget,
		func(c *kvdpb.ClusterSettings) **string { return &c.BackupTarget }),
	number("backup-keep-days", "retention window of the continuous backup for point-in-time recovery, in days",
		defaultKeepDays, 1, maxKeepDays,
		func(c *kvdpb.ClusterSettings) **uint32 { return &c.BackupKeepDays }, plain),
	text("backup-encrypt-to", "comma-separated public keys to encrypt the continuous backup to; empty disables encryption", checkKeys,
		func(c *kvdpb.ClusterSettings) **string { return &c.BackupEncryptTo }),
	toggle("backup-tenants", "include all present and future tenants in the continuous backup", true,
		func(c *kvdpb.ClusterSettings) **bool { return &c.BackupTenants }),
	text("backup-format",
		"format of the continuous backup's daily snapshots: etcd, compressed, or prefer-etcd (etcd while it fits on a member); "+
			"empty compresses stores above 4 MiB", checkFormat,
		func(c *kvdpb.ClusterSettings) **string { return &c.BackupFormat }),
	number("history-seconds",
		"how long compacted history stays readable with kvctl get --at; shortened automatically when space runs low",
		defaultHistory, 0, maxHistory,
		func(c *kvdpb.ClusterSettings) **uint32 { return &c.HistorySeconds }, plain),
	number("copy-bytes-per-second",
		"rate limit for the replica copies that each member sends or receives, including those of tenants; 0 means no limit",
		0, 0, maxCopyRate,
		func(c *kvdpb.ClusterSettings) **uint64 { return &c.CopyBytesPerSecond }, size),
}

func checkTarget(url string) error {
	if url == "" {
		return nil
	}
	_, err := backuptarget.Parse(url)
	return err
}

func checkFormat(format string) error {
	if format != "" && format != "etcd" && format != "prefer-etcd" && format != "compressed" {
		return fmt.Errorf("%q is not etcd, prefer-etcd or compressed", format)
	}
	return nil
}

func checkKeys(text string) error {
	_, err := backuptarget.ParseRecipients(text)
	return err
}

// text returns a string setting that is validated by check. Its default is empty.
func text(name, description string, check func(string) error, field func(*kvdpb.ClusterSettings) **string) setting {
	checked := func(value string) error {
		if err := check(value); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		return nil
	}
	return setting{
		name: name, description: description,
		value: func(c *kvdpb.ClusterSettings) (string, bool) {
			f := *field(c)
			return OrDefault(f, ""), f != nil
		},
		change: func(c *kvdpb.ClusterSettings, value string) error {
			if err := checked(value); err != nil {
				return err
			}
			*field(c) = &value
			return nil
		},
		reset: func(c *kvdpb.ClusterSettings) { *field(c) = nil },
		check: func(c *kvdpb.ClusterSettings) error { return checked(OrDefault(*field(c), "")) },
	}
}

// toggle returns a boolean setting.
func toggle(name, description string, def bool, field func(*kvdpb.ClusterSettings) **bool) setting {
	show := map[bool]string{true: "on", false: "off"}
	return setting{
		name: name, description: description,
		value: func(c *kvdpb.ClusterSettings) (string, bool) {
			f := *field(c)
			return show[OrDefault(f, def)], f != nil
		},
		change: func(c *kvdpb.ClusterSettings, text string) error {
			switch text {
			case "on", "true":
				*field(c) = proto.Bool(true)
			case "off", "false":
				*field(c) = proto.Bool(false)
			default:
				return fmt.Errorf("%s: %q is neither on nor off", name, text)
			}
			return nil
		},
		reset: func(c *kvdpb.ClusterSettings) { *field(c) = nil },
		check: func(*kvdpb.ClusterSettings) error { return nil },
	}
}

// unit defines how the value of a numeric setting is formatted and parsed.
type unit struct {
	show func(uint64) string
	read func(string) (uint64, error)
}

var (
	plain = unit{
		func(n uint64) string { return strconv.FormatUint(n, 10) },
		func(s string) (uint64, error) { return strconv.ParseUint(s, 10, 64) },
	}
	size = unit{
		func(n uint64) string {
			for _, u := range []struct {
				bytes uint64
				name  string
			}{{1 << 30, "GiB"}, {1 << 20, "MiB"}} {
				if n >= u.bytes && n%u.bytes == 0 {
					return fmt.Sprint(n/u.bytes, u.name)
				}
			}
			return strconv.FormatUint(n, 10)
		},
		textutil.ParseSize,
	}
)

// number returns a numeric setting with a minimum and a maximum.
func number[N uint32 | uint64](name, description string, def, low, high N, field func(*kvdpb.ClusterSettings) **N, u unit) setting {
	within := func(n uint64) error {
		if n < uint64(low) || n > uint64(high) {
			return fmt.Errorf("%s: %s is not between %s and %s", name, u.show(n), u.show(uint64(low)), u.show(uint64(high)))
		}
		return nil
	}
	return setting{
		name: name, description: description,
		value: func(c *kvdpb.ClusterSettings) (string, bool) {
			f := *field(c)
			return u.show(uint64(OrDefault(f, def))), f != nil
		},
		change: func(c *kvdpb.ClusterSettings, text string) error {
			n, err := u.read(text)
			if err != nil {
				return fmt.Errorf("%s: %q is not a number", name, text)
			}
			if err := within(n); err != nil {
				return err
			}
			value := N(n)
			*field(c) = &value
			return nil
		},
		reset: func(c *kvdpb.ClusterSettings) { *field(c) = nil },
		check: func(c *kvdpb.ClusterSettings) error {
			if f := *field(c); f != nil {
				return within(uint64(*f))
			}
			return nil
		},
	}
}

// Settings lists all settings of a cluster.
func Settings(c *kvdpb.ClusterSettings) []Setting {
	all := make([]Setting, len(settings))
	for i, s := range settings {
		all[i] = s.shown(c)
	}
	return all
}

func (s setting) shown(c *kvdpb.ClusterSettings) Setting {
	out := Setting{Name: s.name, Description: s.description}
	out.Value, out.Set = s.value(c)
	out.Default, _ = s.value(&kvdpb.ClusterSettings{})
	return out
}

// ChangeSetting returns a copy of c in which the named setting has the value parsed from text, or
// its default if reset is true. It also returns the changed setting as it is shown to operators.
func ChangeSetting(c *kvdpb.ClusterSettings, name, text string, reset bool) (*kvdpb.ClusterSettings, Setting, error) {
	i := slices.IndexFunc(settings, func(s setting) bool { return s.name == name })
	if i < 0 {
		return nil, Setting{}, fmt.Errorf("%w: %q", ErrNoSetting, name)
	}
	s, next := settings[i], proto.CloneOf(c)
	if reset {
		s.reset(next)
	} else if err := s.change(next, text); err != nil {
		return nil, Setting{}, err
	}
	return next, s.shown(next), nil
}

// CheckSettings returns an error if a setting is out of range.
func CheckSettings(c *kvdpb.ClusterSettings) error {
	var errs []error
	for _, s := range settings {
		errs = append(errs, s.check(c))
	}
	return errors.Join(errs...)
}

// OrDefault returns the value of an optional setting, or the default if it is unset.
func OrDefault[T any](set *T, def T) T {
	if set != nil {
		return *set
	}
	return def
}

// RaisesLevel reports whether the setting raise-level allows the cluster compatibility level to
// rise.
func RaisesLevel(s *kvdpb.ClusterSettings) bool { return OrDefault(s.RaiseLevel, true) }

// OwnersFollow reports whether the settings place shard owners on the sequencer's member.
func OwnersFollow(s *kvdpb.ClusterSettings) bool { return OrDefault(s.OwnersFollowSequencer, true) }

// RepairAfter returns how long a member may be down before its replicas are rebuilt elsewhere.
func RepairAfter(s *kvdpb.ClusterSettings) time.Duration {
	return time.Duration(OrDefault(s.RepairAfterSeconds, defaultRepairAfter)) * time.Second
}

// BackupTarget returns the URL of the continuous backup, or "" if there is none.
func BackupTarget(s *kvdpb.ClusterSettings) string { return OrDefault(s.BackupTarget, "") }

// BackupKeys returns the public keys that the continuous backup is encrypted to, if any.
func BackupKeys(s *kvdpb.ClusterSettings) string { return OrDefault(s.BackupEncryptTo, "") }

// BackupTenants reports whether the continuous backup, if there is one, includes the tenants.
func BackupTenants(s *kvdpb.ClusterSettings) bool { return OrDefault(s.BackupTenants, true) }

// BackupKeep returns the retention window of the continuous backup.
func BackupKeep(s *kvdpb.ClusterSettings) time.Duration {
	return time.Duration(OrDefault(s.BackupKeepDays, defaultKeepDays)) * 24 * time.Hour
}

// BalanceSettings returns the settings for package balance.
func BalanceSettings(c *kvdpb.ClusterSettings) balance.Settings {
	return balance.Settings{
		SplitBySize: OrDefault(c.SplitBySize, true), SplitByLoad: OrDefault(c.SplitByLoad, false),
		BalanceOwners: OrDefault(c.BalanceOwners, true), OwnersFollow: OwnersFollow(c),
		SplitBytes: int64(OrDefault(c.SplitBytes, defaultSplitBytes)), SplitWrites: float64(OrDefault(c.SplitWrites, defaultSplitWrites)),
		SpreadCPU:    float64(OrDefault(c.SpreadOwnersCpu, defaultSpreadCPU)) / 100,
		SplitsPerMin: int(OrDefault(c.MaxSplitsPerMinute, defaultMaxSplits)), HandOverPMin: int(OrDefault(c.MaxTransfersPerMinute, defaultMaxHandOver)),
		MergeSmall: OrDefault(c.MergeSmall, false), MergeBytes: int64(OrDefault(c.MergeBytes, defaultMergeBytes)),
		MergeAfter:   time.Duration(OrDefault(c.MergeAfterSeconds, defaultMergeAfter)) * time.Second,
		MergesPerMin: int(OrDefault(c.MaxMergesPerMinute, defaultMaxMerges)),
		MergeEmpty:   OrDefault(c.MergeSmall, true), SplitOverloaded: OrDefault(c.SplitByLoad, true),
		UndoBytes: int64(OrDefault(c.MergeBytes, defaultSplitBytes/2)),
	}
}

func (s *State) setSettings(c *kvdpb.SetClusterSettings) *kvdpb.PlacementResult {
	if c.GetVersion() != s.Elastic.settingsVersion {
		return Reject(kvdpb.PlacementResult_STALE, "the settings have version %d, not %d", s.Elastic.settingsVersion, c.GetVersion())
	}
	if err := s.checkSettings(c.GetSettings()); err != nil {
		return Reject(kvdpb.PlacementResult_INVALID, "%v", err)
	}
	s.Elastic.Settings = c.GetSettings()
	s.Elastic.settingsVersion++
	s.Changed()
	return applied()
}
