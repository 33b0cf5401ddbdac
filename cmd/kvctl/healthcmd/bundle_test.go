package healthcmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestSupportBundleRedactsKeyNamesAndCredentials(t *testing.T) {
	stored := func(keyNames bool) string {
		b := &bundle{keyNames: keyNames, files: map[string][]byte{}}
		b.addMessage("status.json", &kvdpb.StatusResponse{
			BusiestPrefixes: []*kvdpb.PrefixTraffic{{Prefix: []byte("key")}},
			Decisions:       []*kvdpb.SchedulerDecision{{What: `split shard 2 at "a\"private": too large`}, {What: `cut off at "private`}},
			Members: []*kvdpb.MemberStatus{{Name: "m1", Report: &kvdpb.MemberReport{
				Archiver: &kvdpb.ArchiverReport{Target: "s3://id:hunter2@bucket/prefix"},
			}}},
		}, nil)
		return string(b.files["status.json"])
	}
	const encodedKey = "a2V5"
	without, with := stored(false), stored(true)
	for _, key := range []string{encodedKey, "private"} {
		require.NotContains(t, without, key)
		require.Contains(t, with, key)
	}
	require.NotContains(t, without+with, "hunter2")
	for _, kept := range []string{"m1", "too large", "@bucket/prefix"} {
		require.Contains(t, without, kept)
	}
}

func TestSupportBundleRedactsSecretsInCommandLine(t *testing.T) {
	args := strings.Fields("/bin/app --name m1 --discovery-password=1234 --initial-cluster-token -abc --initial-split-keys=1 --dsn db:pw " +
		"--enable-pprof --key-file=/etc/m1.key --join https://u:pw@m2:2380 --quota-backend-bytes=8GiB --election-timeout 1000 5678")
	require.Equal(t, strings.Fields("--name m1 --discovery-password=REDACTED --initial-cluster-token REDACTED --initial-split-keys=REDACTED "+
		"--dsn REDACTED --enable-pprof --key-file=/etc/m1.key --join https://REDACTED@m2:2380 --quota-backend-bytes=8GiB "+
		"--election-timeout 1000 REDACTED"), new(bundle).redactCommandLine(args))
	require.Contains(t, (&bundle{keyNames: true}).redactCommandLine(args), "--initial-split-keys=1")
	require.Empty(t, new(bundle).redactCommandLine(nil))
}

func TestSupportBundleFileNamesCannotEscapeTheirDirectory(t *testing.T) {
	for name, want := range map[string]string{"../../etc/x": "etc_x", "": "unnamed", "..": "unnamed", `a\b`: "a_b", "kvd-0.kvd": "kvd-0.kvd"} {
		require.Equal(t, want, safeFileName(name))
	}
}

func TestFailedSupportBundleCreatesOrOverwritesNoFile(t *testing.T) {
	dir := t.TempDir()
	existing := filepath.Join(dir, "existing.zip")
	require.NoError(t, os.WriteFile(existing, []byte("kept"), 0o600))
	for want, args := range map[string][]string{
		"already exists":    {existing},
		"cannot create":     {filepath.Join(dir, "missing", "new.zip")},
		"between 0 and 300": {filepath.Join(dir, "new.zip"), "--cpu-profile-seconds=-1"},
		"cannot connect":    {filepath.Join(dir, "new.zip")},
	} {
		_, errs, code := kvctl(append([]string{"--endpoints", clitest.UnreachableEndpoint, "support-bundle"}, args...)...)
		require.NotZero(t, code)
		require.Contains(t, errs, want)
	}
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, entries, 1)
	content, err := os.ReadFile(existing)
	require.NoError(t, err)
	require.Equal(t, "kept", string(content))
}
