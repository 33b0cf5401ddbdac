package main

import (
	"context"
	"encoding/json"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
)

// checked runs kvd with the given arguments, and verifies that it creates no files in the working
// directory.
func checked(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs strings.Builder
	before, err := os.ReadDir(".")
	require.NoError(t, err)
	code = run(&invocation{args: args, environ: []string{"ETCD_MAX_TXN_OPS=7"}, stdout: &out, stderr: &errs,
		start: func(context.Context, *config.Config) (member, error) {
			t.Error("a check starts nothing")
			return nil, os.ErrInvalid
		}})
	after, err := os.ReadDir(".")
	require.NoError(t, err)
	require.Equal(t, len(before), len(after), "a check writes nothing")
	return code, out.String(), errs.String()
}

// checkedJSON runs `kvd check -w json`, verifies the exit code, and returns the parsed report.
func checkedJSON(t *testing.T, want int, args ...string) checkReport {
	t.Helper()
	code, out, _ := checked(t, append([]string{"check", "-w", "json"}, args...)...)
	require.Equal(t, want, code, out)
	var report checkReport
	require.NoError(t, json.Unmarshal([]byte(out), &report))
	require.Equal(t, want == exitStopped, report.OK)
	return report
}

const freePorts = "--listen-client-urls=http://127.0.0.1:0,--advertise-client-urls=http://127.0.0.1:1,--listen-peer-urls=http://127.0.0.1:0"

func TestCheckReportsWhereEachSettingComesFrom(t *testing.T) {
	t.Chdir(t.TempDir())
	ports := strings.Split(freePorts, ",")
	for _, args := range [][]string{{"check", "--name=m1"}, {"--dry-run", "--name=m1"}} {
		code, out, _ := checked(t, append(args, ports...)...)
		require.Equal(t, exitStopped, code, out)
		lines := strings.Split(out, "\n")
		fields := make(map[string]string)
		for _, line := range lines {
			if name, rest, ok := strings.Cut(line, " "); ok {
				fields[name] = strings.Join(strings.Fields(rest), " ")
			}
		}
		require.Equal(t, "m1 --name", fields["name"])
		require.Equal(t, "7 ETCD_MAX_TXN_OPS", fields["max-txn-ops"])
		require.Equal(t, "m1.etcd follows from --name", fields["data-dir"])
		require.Equal(t, "m1 starts in m1.etcd and bootstraps a new cluster of 1: m1", fields["member"])
		require.NotContains(t, fields, "snapshot-count")
	}
	_, out, _ := checked(t, append(ports, "--dry-run", "--all")...)
	require.Regexp(t, `snapshot-count +10000 +default`, out)

	const file = "name: m1\n\nclient-transport-security:\n  auto-tls: yes\nlisten-client-urls: https://127.0.0.1:0\n"
	require.NoError(t, os.WriteFile("kvd.yaml", []byte(file), 0o600))
	report := checkedJSON(t, exitStopped, "--config-file=kvd.yaml", "--max-wals=3")
	require.Contains(t, report.Settings, checkSetting{Name: "auto-tls", Value: "true", From: "file", Source: "kvd.yaml:4"})
	require.Contains(t, report.Settings, checkSetting{Name: "max-txn-ops", Value: "128", From: "default"})
	require.Contains(t, report.Warnings, checkFinding{Setting: "max-wals", Text: "has no effect: flags and environment variables " +
		"are ignored when a configuration file is used"})
	require.Contains(t, report.Warnings, checkFinding{Setting: "ETCD_MAX_TXN_OPS", Text: "has no effect: flags and environment " +
		"variables are ignored when a configuration file is used"})
}

func TestConfigCheckFindsErrorsThatWouldPreventStartup(t *testing.T) {
	t.Chdir(t.TempDir())
	ports := strings.Split(freePorts, ",")
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	require.NoError(t, os.WriteFile("file", []byte("x"), 0o600))
	require.NoError(t, os.MkdirAll("etcds/member", 0o700))
	for want, args := range map[string][]string{
		"--election-timeout[100ms]":                {"--election-timeout=100"},
		"couldn't find local name":                 {"--initial-cluster=m2=http://127.0.0.1:1"},
		"--data-dir: read data directory":          {"--data-dir=file/below"},
		"contains an etcd member":                  {"--data-dir=etcds"},
		"file contains no PEM data":                {"--cert-file=file", "--key-file=file", "--listen-metrics-urls=https://127.0.0.1:0"},
		"does not belong to this machine":          {"--listen-metrics-urls=http://192.0.2.1:1"},
		"--auth-token: auth: invalid auth options": {"--auth-token=jwt,sign-method=RS256,priv-key=file"},
		"--log-outputs: stat none":                 {"--log-outputs=none/log"},
	} {
		report := checkedJSON(t, exitFailed, append(args, ports...)...)
		require.Len(t, report.Problems, 1, want)
		require.Contains(t, report.Problems[0].Text, want)
		code, out, _ := checked(t, append(append([]string{"check"}, args...), ports...)...)
		require.Equal(t, exitFailed, code)
		require.Contains(t, out, "\nNo member would start with this configuration.\n")
	}
	report := checkedJSON(t, exitStopped, append(ports, "--listen-metrics-urls=http://"+taken.Addr().String())...)
	require.Equal(t, taken.Addr().String()+" is already in use, which is expected if this member is running", report.Warnings[0].Text)

	require.NoError(t, os.WriteFile("kvd.yaml", []byte("name: m1\nsnapshot-count: many\n"), 0o600))
	report = checkedJSON(t, exitFailed, "--config-file=kvd.yaml")
	require.Equal(t, []checkFinding{{Setting: "snapshot-count", File: "kvd.yaml", Line: 2,
		Text: `kvd.yaml:2: invalid value "many" for snapshot-count: invalid syntax: expected a whole number`}}, report.Problems)
	code, out, _ := checked(t, "check", "kvd.yaml")
	require.Equal(t, exitFailed, code)
	require.Contains(t, out, "problem: kvd.yaml:2: ")
	report = checkedJSON(t, exitFailed, "--config-file=none")
	require.Contains(t, report.Problems[0].Text, "no such file")

	for _, args := range [][]string{{"check", "--nonsense"}, {"check", "-w=xml"}, {"check", "--all", "kvd.yaml"}} {
		code, _, errs := checked(t, args...)
		require.Equal(t, exitUsage, code)
		require.NotEmpty(t, errs)
	}
}

// An unknown configuration key is a problem only if it looks like a security setting.
func TestCheckRejectsUnknownSecuritySettings(t *testing.T) {
	t.Chdir(t.TempDir())
	ports := "listen-peer-urls: http://127.0.0.1:0\nlisten-client-urls: http://127.0.0.1:0\n"
	require.NoError(t, os.WriteFile("kvd.yaml", []byte(ports+"password-file: x\nweather: fine\n"), 0o600))
	report := checkedJSON(t, exitFailed, "--config-file=kvd.yaml")
	require.False(t, report.Starts)
	require.Len(t, report.Problems, 1)
	require.Equal(t, 3, report.Problems[0].Line)
	require.Contains(t, report.Warnings, checkFinding{Setting: "weather", Text: "unknown key in line 4 of the configuration file"})
	require.NoError(t, os.WriteFile("kvd.yaml", []byte(ports+"x-tls-notes: fine\n"), 0o600))
	require.True(t, checkedJSON(t, exitStopped, "--config-file=kvd.yaml").Starts)
}

func TestConfigCheckReportsMemberIdentityAndCertificateValidity(t *testing.T) {
	t.Chdir(t.TempDir())
	dir, err := datadir.Open("d")
	require.NoError(t, err)
	defer dir.Close()
	require.NoError(t, dir.WriteIdentity(datadir.Identity{ClusterID: 0xc, MemberID: 0xa, Name: "m1"}))
	made, err := config.Parse([]string{
		"--data-dir=d", "--auto-tls", "--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://127.0.0.1:1",
	}, nil)
	require.NoError(t, err)
	require.NoError(t, made.Config.SetupTLS(zap.NewNop()))

	report := checkedJSON(t, exitStopped, "--data-dir=d", "--initial-cluster=other=http://127.0.0.1:1", "--listen-peer-urls=http://127.0.0.1:0",
		"--cert-file=d/fixtures/client/cert.pem", "--key-file=d/fixtures/client/key.pem",
		"--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://127.0.0.1:1,https://127.0.0.2:1")
	var meaning []string
	for _, topic := range report.Meaning {
		meaning = append(meaning, topic.Topic+": "+topic.Text)
	}
	require.Contains(t, meaning[0], "default restarts as member a of cluster c with the data in d")
	require.Contains(t, meaning[1], "with TLS")
	require.Regexp(t, "d/fixtures/client/cert.pem is valid until .*, 36[45] days from now", strings.Join(meaning, "\n"))
	require.Len(t, report.Warnings, 1)
	require.Contains(t, report.Warnings[0].Text, "is not valid for 127.0.0.2:1, which the member advertises")
}
