package main

import (
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/internal/testutil"
)

func TestConfigCheckWarnsIfPeerPortTrustsTheClientCA(t *testing.T) {
	t.Chdir(t.TempDir())
	ca := testutil.NewCA(t, "ca", "localhost")
	for name, content := range map[string][]byte{"ca.crt": ca.PEM, "ca.key": ca.KeyPEM, "other.crt": testutil.NewCA(t, "other").PEM} {
		require.NoError(t, os.WriteFile(name, content, 0o600))
	}
	warnings := func(more ...string) []checkFinding {
		return checkedJSON(t, exitStopped, append([]string{
			"--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://localhost:1", "--listen-peer-urls=https://127.0.0.1:0",
			"--cert-file=ca.crt", "--key-file=ca.key", "--trusted-ca-file=ca.crt", "--peer-cert-file=ca.crt", "--peer-key-file=ca.key",
		}, more...)...).Warnings
	}
	warning := checkFinding{Setting: "peer-trusted-ca-file", Text: certfile.Risk + ": " + certfile.Advice}
	require.Contains(t, warnings("--peer-trusted-ca-file=ca.crt"), warning)
	require.NotContains(t, warnings("--peer-trusted-ca-file=other.crt"), warning)
	require.NotContains(t, warnings("--peer-trusted-ca-file=ca.crt", "--peer-cert-allowed-cn=member"), warning)
}

func TestCheckRejectsAnUnusableAuthBootstrap(t *testing.T) {
	t.Chdir(t.TempDir())
	for want, flags := range map[string][]string{
		"root unable to log in":     {"--auth-bootstrap"},
		"requires --auth-bootstrap": {"--auth-bootstrap-password-file=password"},
		"no such file":              {"--auth-bootstrap", "--auth-bootstrap-password-file=password"},
	} {
		report := checkedJSON(t, exitFailed, append(flags, "--listen-peer-urls=http://127.0.0.1:0",
			"--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:1")...)
		require.Contains(t, report.Problems[0].Text, want)
	}
}

func TestCheckWarnsIfTheCertificateLacksTheTenantDomain(t *testing.T) {
	t.Chdir(t.TempDir())
	server := testutil.NewCA(t, "m1", "localhost", "*.kvd.example")
	require.NoError(t, os.WriteFile("m1.crt", server.PEM, 0o600))
	require.NoError(t, os.WriteFile("m1.key", server.KeyPEM, 0o600))
	for domain, warns := range map[string]bool{"kvd.example": false, "other.example": true} {
		report := checkedJSON(t, exitStopped, "--listen-client-urls=https://127.0.0.1:0", "--advertise-client-urls=https://localhost:1",
			"--listen-peer-urls=http://127.0.0.1:0", "--cert-file=m1.crt", "--key-file=m1.key", "--tenant-domain="+domain)
		require.Equal(t, warns, slices.ContainsFunc(report.Warnings, func(w checkFinding) bool { return w.Setting == "tenant-domain" }), domain)
	}
}
