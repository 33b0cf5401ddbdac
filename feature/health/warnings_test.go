package health

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestStatusNamesTheMembersThatKeepEtcdsFiles(t *testing.T) {
	dir := t.TempDir()
	warnings := func() []*kvdpb.Problem {
		return keptEtcdFiles([]*kvdpb.MemberStatus{{Name: "down"}, {Name: "m2", Report: &kvdpb.MemberReport{KeptEtcdDir: keptEtcdDir(dir)}}})
	}
	require.Empty(t, warnings())
	require.NoError(t, os.Mkdir(filepath.Join(dir, "etcd-member"), 0o700))
	require.Len(t, warnings(), 1)
	require.Contains(t, warnings()[0].What, "on m2 ("+dir+")")
}

func TestStatusWarnsOnlyAboutSharedSettingsThatReallyDiffer(t *testing.T) {
	member := func(name, flags string) *kvdpb.MemberStatus {
		invocation, err := config.Parse(strings.Fields(flags), nil)
		require.NoError(t, err)
		return &kvdpb.MemberStatus{Name: name, Report: &kvdpb.MemberReport{SharedSettings: invocation.Config.Shared()}}
	}
	for _, row := range []struct{ a, b, want string }{
		{"--auto-compaction-retention=1h", "", "--auto-compaction-retention differs between members (1h0m0s on m1, m2; off on m3)"},
		{"--auto-compaction-retention=5", "--auto-compaction-retention=5 --auto-compaction-mode=revision", "5 revisions on m3"},
		{"--tenant-domain=kvd.example", "", "(none on m3; kvd.example on m1, m2)"},
		{"--tenant-ports=3000-3009", "--tenant-ports=3000-3019", "10 ports on m1, m2; 20 ports on m3"},
		{"--max-txn-ops=500", "", "--max-txn-ops"},
		{"--auto-compaction-retention=1", "--auto-compaction-retention=60m", ""},
		{"--auto-compaction-mode=revision --quota-backend-bytes=-1", "", ""},
		{"--tenant-ports=3000-3009 --zone=a", "--tenant-ports=4000-4009 --zone=b", ""},
		{"--auth-token=jwt,priv-key=/a", "--auth-token=jwt,priv-key=/b", ""},
	} {
		warnings := differingSettings([]*kvdpb.MemberStatus{
			member("m2", row.a), member("m1", row.a), member("m3", row.b),
			{Name: "down"}, {Name: "older", Report: &kvdpb.MemberReport{}},
		}, false)
		if row.want == "" {
			require.Empty(t, warnings, row)
			continue
		}
		require.Len(t, warnings, 1, row)
		require.Contains(t, warnings[0].What, row.want)
	}
}

func TestUnfinishedCorruptionCheckIsAWarning(t *testing.T) {
	warnings := uncheckedShards(&kvdpb.StatusResponse{Members: []*kvdpb.MemberStatus{
		{Name: "down"}, {Name: "m2", Report: &kvdpb.MemberReport{UncheckedShards: []uint64{4, 7}}},
	}})
	require.Len(t, warnings, 1)
	require.Equal(t, "the corruption check of 2 shards (4, 7) on m2 did not finish", warnings[0].What)
}
