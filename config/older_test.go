package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// inEveryWay parses one setting as a flag, as a variable and as a key of the configuration file.
func inEveryWay(t *testing.T, setting string, check func(t *testing.T, way Origin, got *Invocation, err error)) {
	name, value, _ := strings.Cut(setting, "=")
	path := filepath.Join(t.TempDir(), "etcd.yaml")
	require.NoError(t, os.WriteFile(path, []byte(name+": "+value+"\n"), 0o600))
	for way, in := range map[Origin]struct{ args, environ []string }{
		FromFlag:     {args: []string{"--" + setting}},
		FromVariable: {environ: []string{variable("ETCD_", name) + "=" + value}},
		FromFileKey:  {args: []string{"--config-file", path}},
	} {
		t.Run(setting+" by "+string(way), func(t *testing.T) {
			got, err := Parse(in.args, in.environ)
			check(t, way, got, err)
		})
	}
}

func TestRenamedSettingsKeepTheirEffect(t *testing.T) {
	for setting, applied := range map[string]func(*Config) bool{
		"experimental-watch-progress-notify-interval=5s":      func(c *Config) bool { return c.WatchProgressNotifyInterval == 5*time.Second },
		"experimental-corrupt-check-time=5m":                  func(c *Config) bool { return c.CorruptCheckPeriod() == 5*time.Minute },
		"experimental-compact-hash-check-enabled=true":        func(c *Config) bool { return c.CorruptCheckPeriod() == time.Minute },
		"experimental-initial-corrupt-check=true":             (*Config).InitialCorruptCheck,
		"experimental-peer-skip-client-san-verification=true": func(c *Config) bool { return c.PeerTLS.SkipClientSANVerify },
		"experimental-snapshot-catchup-entries=9":             func(c *Config) bool { return c.SnapshotCatchUpEntries == 9 },
		"log-output=stdout":                                   func(c *Config) bool { return c.LogOutputs[0] == "stdout" },
		"debug=true":                                          func(c *Config) bool { return c.LogLevel == "debug" },
		"debug=false":                                         func(c *Config) bool { return c.LogLevel == "info" },
	} {
		inEveryWay(t, setting, func(t *testing.T, _ Origin, got *Invocation, err error) {
			require.NoError(t, err)
			require.True(t, applied(got.Config))
			require.Empty(t, got.Config.Warnings)
		})
	}
}

func TestObsoleteSettingsGetOneWarning(t *testing.T) {
	for _, setting := range []string{"enable-v2=false", "proxy=off", "proxy-dial-timeout=1000", "logger=capnslog",
		"log-package-levels=etcdmain=DEBUG", "experimental-compaction-batch-limit=1000"} {
		inEveryWay(t, setting, func(t *testing.T, _ Origin, got *Invocation, err error) {
			require.NoError(t, err)
			require.Len(t, got.Config.Warnings, 1)
		})
	}
}

// Earlier releases started with these variables and keys, and with none of the flags.
func TestUnusableOlderSettingIsRejectedOnlyAsFlag(t *testing.T) {
	for setting, reason := range map[string]string{"enable-v2=true": noV2, "proxy=on": noV2Proxy, "debug=2": "true or false",
		"experimental-corrupt-check-time=often": "expected"} {
		inEveryWay(t, setting, func(t *testing.T, way Origin, got *Invocation, err error) {
			if way == FromFlag {
				require.ErrorContains(t, err, reason)
				return
			}
			require.NoError(t, err)
			require.Len(t, got.Config.Warnings, 1)
			require.Contains(t, got.Config.Warnings[0].Reason, reason)
		})
	}
}

func TestCurrentNameOverridesFormerName(t *testing.T) {
	cfg := parse(t, "--corrupt-check-time=1h", "--experimental-corrupt-check-time=1m", "--experimental-initial-corrupt-check",
		"--feature-gates=InitialCorruptCheck=false", "--experimental-compact-hash-check-enabled")
	require.Equal(t, time.Hour, cfg.CorruptCheckTime)
	require.False(t, cfg.InitialCorruptCheck())
	require.True(t, cfg.Features.Enabled(compactHashCheck))
	require.Len(t, cfg.Warnings, 2)
}
