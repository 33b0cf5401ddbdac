package config

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// All common spellings of a value have the same meaning, in the file, as a flag and as an
// environment variable.
func TestEquivalentSpellingsOfAValueParseTheSame(t *testing.T) {
	quota := func(c *Config) any { return c.QuotaBackendBytes }
	request := func(c *Config) any { return c.MaxRequestBytes }
	heartbeat := func(c *Config) any { return c.HeartbeatInterval }
	for _, row := range []struct {
		flag string
		get  func(*Config) any
		want any
		ways []string
	}{
		{"quota-backend-bytes", quota, int64(8 << 30), []string{"8589934592", "0x200000000", "8GiB", "8gib", "8 GiB", "8Gi", "8192MiB", "8_589_934_592"}},
		{"quota-backend-bytes", quota, int64(8e9), []string{"8GB", "8G", "8g", "8 gb", "8000MB", "8,000,000,000"}},
		{"quota-backend-bytes", quota, int64(-1), []string{"-1"}},
		{"max-request-bytes", request, uint(2 << 20), []string{"2097152", "2MiB", "2048KiB"}},
		{"heartbeat-interval", heartbeat, 150 * time.Millisecond, []string{"150", "150ms", "0.15s", "0x96"}},
		{"election-timeout", func(c *Config) any { return c.ElectionTimeout }, 2 * time.Second, []string{"2000", "2s", "2000ms", "2_000"}},
		{"auth-token-ttl", func(c *Config) any { return c.AuthTokenTTL }, uint(600), []string{"600", "600s", "10m"}},
		{"grpc-keepalive-timeout", func(c *Config) any { return c.GRPCKeepAliveTimeout }, 90 * time.Second, []string{"90s", "1m30s", "1.5m"}},
		{"initial-cluster-state", func(c *Config) any { return c.InitialClusterState }, StateExisting, []string{"existing", "Existing", "EXISTING"}},
		{"metrics", func(c *Config) any { return c.Metrics }, "extensive", []string{"extensive", "Extensive"}},
		{"tls-min-version", func(c *Config) any { return c.TLSMinVersion }, "TLS1.3", []string{"TLS1.3", "tls1.3", "TLSv1.3", "TLS 1.3", "1.3"}},
		{"log-format", func(c *Config) any { return c.LogFormat }, "console", []string{"console", "Console"}},
		{"log-level", func(c *Config) any { level, _ := c.level(); return level.String() }, "warn", []string{"warn", "WARN", "Warn", "warning", "WARNING"}},
		{"log-level", func(c *Config) any { level, _ := c.level(); return level.String() }, "info", []string{"info", "INFO", "''"}},
		{"pre-vote", func(c *Config) any { return c.PreVote }, false, []string{"false", "False", "FALSE"}},
	} {
		for _, way := range row.ways {
			for _, quoted := range []string{way, "'" + strings.Trim(way, "'") + "'", `"` + strings.Trim(way, "'") + `"`} {
				cfg, err := fromText(t, row.flag+": "+quoted+" # as it is\r\n")
				require.NoError(t, err, "%s: %s", row.flag, quoted)
				require.Equal(t, row.want, row.get(cfg), "%s: %s", row.flag, quoted)
			}
			plain := strings.Trim(way, "'")
			if plain == "" {
				continue // an empty variable counts as unset
			}
			require.Equal(t, row.want, row.get(parse(t, "--"+row.flag+"="+plain)), "--%s=%s", row.flag, plain)
			invocation, err := Parse(nil, []string{variable("ETCD_", row.flag) + "=" + plain + "\r"})
			require.NoError(t, err, plain)
			require.Equal(t, row.want, row.get(invocation.Config), plain)
		}
	}
}

func TestConfigValuesWithInvalidUnitsAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		"quota-backend-bytes: 8 apples":        "expected a number of bytes, such as",
		"quota-backend-bytes: 99999999999GB":   "expected a number of bytes",
		"max-request-bytes: -1":                "expected a number of bytes, such as",
		"heartbeat-interval: 100us":            "100us is not a whole multiple of 1ms",
		"heartbeat-interval: -1s":              "expected a number of milliseconds, or a duration such as 100ms",
		"heartbeat-interval: 48h":              "value out of range",
		"auth-token-ttl: 1500ms":               "1500ms is not a whole multiple of 1s",
		"grpc-keepalive-timeout: soon":         "expected a duration, such as 500ms",
		"max-concurrent-streams: 4294967296":   "expected a whole number up to 4294967295",
		"log-level: chatty":                    `unknown log level "chatty", must be one of`,
		"log-rotation-config-json: {a: [1, ~}": "kvd.yaml",
	} {
		_, err := fromText(t, text)
		require.ErrorContains(t, err, want, text)
	}
	cfg, err := fromText(t, "grpc-keepalive-timeout: 20\nenable-log-rotation: true\nlog-outputs: /tmp/x\nlog-rotation-config-json: {maxsiz: 7, maxage: 3}")
	require.NoError(t, err)
	require.Equal(t, []Warning{
		{"grpc-keepalive-timeout", "20 in line 1 of the configuration file is read as nanoseconds: add a unit, such as 20s"},
		{"log-rotation-config-json", `unknown key "maxsiz": did you mean maxsize?`},
	}, cfg.Warnings)
	rotated, err := cfg.rotation()
	require.NoError(t, err)
	require.Equal(t, 3, rotated.MaxAge)
}

// If a file is not valid YAML, the error names the likely cause.
func TestInvalidYAMLErrorNamesTheCause(t *testing.T) {
	for text, want := range map[string]string{
		"ETCD_NAME=m1\nETCD_DATA_DIR=/x\n":             "this is a file of environment variables: write",
		"name: m1\nclient-transport-security:\n\tx: 1": "kvd.yaml:3: parsing the configuration file: line 3 is indented with a tab",
		"name: m1\ndata-dir:\u00a0x\nwal-dir: y":       "line 2 contains a no-break space",
		"```yaml\nname: m1\n```\n":                     "kvd.yaml:1: parsing the configuration file: line 1 is a code fence",
		"n\x00a\x00m\x00e\x00:\x00":                    "UTF-16 without a byte-order mark",
		"name: a\nwal-dir: b\nname: c":                 "kvd.yaml:3: name is already defined in line 1",
	} {
		_, err := fromText(t, text)
		require.ErrorContains(t, err, want, text)
	}
	_, err := fromText(t, "tls: &tls {auto-tls: true}\nclient-transport-security: *tls\nlisten-client-urls: https://127.0.0.1:1\n")
	require.NoError(t, err, "a key that holds what others refer to")
}
