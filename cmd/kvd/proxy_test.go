package main

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
)

func TestProxyPrintsHelpAndRejectsInvalidFlags(t *testing.T) {
	h := newHarness(t)
	h.args = []string{"proxy", "--help"}
	code, _ := h.run(t)
	require.Equal(t, exitStopped, code)
	require.Contains(t, h.stdout.String(), "kvd proxy --from URL")

	for _, c := range []struct {
		args []string
		code int
		says string
	}{
		{nil, exitUsage, "--from is missing"},
		{[]string{"--from=http://127.0.0.1:1", "--data-dir=x"}, exitUsage, "flag provided but not defined: -data-dir"},
		{[]string{"--from=http://127.0.0.1:1", "twice"}, exitUsage, `"twice" is not a valid flag`},
		{[]string{"--from=127.0.0.1:1", "--listen-client-urls=http://127.0.0.1:0"}, exitFailed, "is not a URL such as"},
		{[]string{"--from=http://127.0.0.1:1", "--from-cacert=ca"}, exitFailed, "--from, but it has no https URL"},
		{[]string{"--from=https://127.0.0.1:1", "--from-cacert=" + filepath.Join(t.TempDir(), "none")}, exitFailed, "certificates of --from"},
		{[]string{"--from=http://127.0.0.1:1", "--listen-client-urls=http://example.com:1"}, exitFailed, "expected IP in URL for binding"},
	} {
		h := newHarness(t)
		h.args = append([]string{"proxy"}, c.args...)
		code, _ := h.run(t)
		require.Equal(t, c.code, code, "%v", c.args)
		require.Contains(t, h.stderr.String(), c.says)
	}
}

// A proxy starts and stops cleanly while its cluster is unreachable.
func TestProxyStartsAndStopsWithoutCluster(t *testing.T) {
	h := newHarness(t)
	h.args = []string{"proxy", "--from=http://" + testutil.LoopbackAddress(t), "--listen-client-urls=http://" + testutil.LoopbackAddress(t),
		"--log-outputs=" + h.log}
	h.signals <- syscall.SIGTERM
	code, log := h.run(t)
	require.Equal(t, exitStopped, code, h.stderr.String())
	require.Contains(t, log, "ready to serve client requests")
}
