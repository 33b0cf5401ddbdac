package admincmd

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// upgradingAdmin is a fake ShardAdmin service that reports the mixed member versions of a rolling
// upgrade.
type upgradingAdmin struct{ clitest.ShardAdmin }

func (*upgradingAdmin) Versions(context.Context, *kvdpb.VersionsRequest) (*kvdpb.VersionsResponse, error) {
	return &kvdpb.VersionsResponse{HeldBack: "member m2 runs an older kvd", Members: []*kvdpb.MemberVersion{
		{MemberId: 0x8e9e05c52164694d, Name: "m1", Version: "v0.2.0", NewestLevel: 1, Connected: true},
		{MemberId: 2, Name: "m2", Connected: true},
		{MemberId: 3, Name: "m3"},
	}}, nil
}

func TestClusterVersionsShowsLevelAndMemberVersions(t *testing.T) {
	address := clitest.Serve(t, &upgradingAdmin{})
	out, _, code := kvctl("--endpoints", address, "cluster", "versions")
	require.Zero(t, code)
	require.Equal(t, `The cluster is at level 0. It does not rise: member m2 runs an older kvd.

ID                NAME  VERSION              KNOWS LEVELS UP TO  DATA MARKED WITH
8e9e05c52164694d  m1    v0.2.0               1                   0
2                 m2    (the first release)  0                   0
3                 m3    (no answer)          ?                   ?
`, out)
	out, _, code = kvctl("--endpoints", address, "cluster", "versions", "-w", "json")
	require.Zero(t, code)
	require.JSONEq(t, `{"level": 0, "held_back": "member m2 runs an older kvd", "members": [
		{"id": "8e9e05c52164694d", "name": "m1", "version": "v0.2.0", "connected": true, "newest_level": 1, "stamped_level": 0},
		{"id": "2", "name": "m2", "version": "", "connected": true, "newest_level": 0, "stamped_level": 0},
		{"id": "3", "name": "m3", "version": "", "connected": false, "newest_level": 0, "stamped_level": 0}]}`, out)
	_, errs, code := kvctl("--endpoints", address, "cluster", "versions", "-w", "protobuf")
	require.NotZero(t, code)
	require.Contains(t, errs, "unsupported output format")
}
