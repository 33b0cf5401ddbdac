package installed

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestDebianPackageCanBeInstalledUpgradedAndRemoved tests the lifecycle of the Debian package:
// installation and first put, restart after a crash, upgrade, and removal.
func TestDebianPackageCanBeInstalledUpgradedAndRemoved(t *testing.T) {
	first, next := made(t, "KVD_TEST_DEB"), made(t, "KVD_TEST_NEXT_DEB")
	m := boot(t, made(t, "KVD_TEST_CLEAN_ROOT"))
	configuration, data := filepath.Join(m.root, "etc/kvd/kvd.yaml"), filepath.Join(m.root, "var/lib/kvd")

	begun := time.Now()
	require.Contains(t, m.install(first), "systemctl enable --now kvd")
	require.Equal(t, "inactive", m.property("ActiveState"), "a package starts nothing: a member of a cluster needs its configuration first")
	m.must("systemctl", "enable", "--now", "kvd")
	require.Equal(t, "OK\n", m.must("kvctl", "put", "hello", "world"))
	require.Less(t, time.Since(begun), time.Minute)

	t.Run("unit", func(t *testing.T) {
		m := m.in(t)
		require.Empty(t, m.must("systemd-analyze", "verify", "--man=no", "kvd.service"))
		m.must("systemd-analyze", "security", "--threshold=20", "kvd.service")
		require.Equal(t, "kvd", m.property("User"))
		require.Equal(t, "/var/lib/kvd 700 kvd\n", m.must("stat", "--format", "%n %a %U", "/var/lib/kvd"))
		require.Equal(t, "--data-dir\n", m.must("bash", "-c",
			`. /usr/share/bash-completion/completions/kvd; COMP_WORDS=(kvd --data-d) COMP_CWORD=1; _kvd; echo "${COMPREPLY[@]}"`))
		m.must("test", "-s", "/usr/share/man/man8/kvd.8.gz", "-a", "-s", "/usr/share/man/man1/kvctl-put.1.gz")
		m.must("test", "-s", "/usr/share/doc/kvd/docs/recovery.md", "-a", "-s", "/usr/share/doc/kvd/CHANGELOG.md")
		m.must("test", "-s", "/usr/share/kvd/kvd-alerts.yaml", "-a", "-s", "/usr/share/kvd/kvd-dashboard.json")
	})

	t.Run("manual has no dead links", func(t *testing.T) {
		link, checked := regexp.MustCompile(`\]\(([^):#]+)[#)]`), 0
		for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
			pages, err := filepath.Glob(filepath.Join(m.root, "usr/share/doc/kvd", pattern))
			require.NoError(t, err)
			for _, page := range pages {
				text, err := os.ReadFile(page)
				require.NoError(t, err)
				for _, match := range link.FindAllStringSubmatch(string(text), -1) {
					require.FileExists(t, filepath.Join(filepath.Dir(page), match[1]), "a link in %s", page)
					checked++
				}
			}
		}
		require.NotZero(t, checked)
	})

	t.Run("crash", func(t *testing.T) {
		m := m.in(t)
		crashed := m.property("MainPID")
		m.must("systemctl", "kill", "--signal=KILL", "kvd")
		require.Eventually(t, func() bool {
			return m.property("ActiveState") == "active" && m.property("MainPID") != crashed
		}, stepTimeout, 200*time.Millisecond)
		require.Equal(t, "hello\nworld\n", m.must("kvctl", "get", "hello"))
	})

	t.Run("upgrade", func(t *testing.T) {
		m := m.in(t)
		written, err := os.ReadFile(configuration)
		require.NoError(t, err)
		ours := strings.Replace(string(written), "# auto-compaction-retention", "auto-compaction-retention", 1)
		require.NotEqual(t, string(written), ours)
		require.NoError(t, os.WriteFile(configuration, []byte(ours), 0o644))

		runs := m.property("MainPID")
		require.Contains(t, m.install(next), "systemctl restart kvd")
		require.Equal(t, runs, m.property("MainPID"), "an upgrade leaves it to people when a member restarts")
		kept, err := os.ReadFile(configuration)
		require.NoError(t, err)
		require.Equal(t, ours, string(kept))
		m.must("systemctl", "restart", "kvd")
		require.Equal(t, "hello\nworld\n", m.must("kvctl", "get", "hello"))
	})

	t.Run("removal", func(t *testing.T) {
		m := m.in(t)
		m.must("dpkg", "--remove", "kvd")
		require.Equal(t, "inactive", m.property("ActiveState"))
		require.NoFileExists(t, filepath.Join(m.root, "usr/bin/kvd"))
		require.FileExists(t, configuration)
		m.must("dpkg", "--purge", "kvd")
		require.NoFileExists(t, configuration)
		left, err := os.ReadDir(data)
		require.NoError(t, err)
		require.NotEmpty(t, left)

		m.install(next)
		m.must("systemctl", "enable", "--now", "kvd")
		require.Equal(t, "hello\nworld\n", m.must("kvctl", "get", "hello"))
	})
}
