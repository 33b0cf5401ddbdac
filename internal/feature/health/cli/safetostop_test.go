package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/internal/cli/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// At the start of a rolling upgrade, all members may run a release without the SafeToStop RPC.
func TestSafeToStopWorksWithOlderRelease(t *testing.T) {
	for _, row := range []struct {
		change func(*kvdpb.StatusResponse)
		args   []string
		code   int
		want   string
	}{
		{func(*kvdpb.StatusResponse) {}, []string{"m1"}, 0, "yes: the cluster is healthy"},
		{func(s *kvdpb.StatusResponse) { s.Problems = []*kvdpb.Problem{{What: "m2 is down"}} }, []string{"m1"}, 1, "no: m2 is down"},
		{func(s *kvdpb.StatusResponse) { s.Shards.UnderReplicated = 1 }, []string{"m1"}, 1, "no: a replica is missing"},
		{func(s *kvdpb.StatusResponse) { s.Voters, s.VotersUp = 2, 2 }, []string{"m1"}, 1, "too few members"},
		{func(*kvdpb.StatusResponse) {}, []string{"m1", "m2"}, cobrautl.ExitBadArgs,
			"can only check a temporary stop of a single member"},
		{func(*kvdpb.StatusResponse) {}, []string{"m1", "--for-good"}, cobrautl.ExitBadArgs,
			"can only check a temporary stop of a single member"},
	} {
		answer := clitest.HealthyStatus()
		row.change(answer)
		out, errs, code := kvctl(append([]string{"--endpoints", clitest.Serve(t, &clitest.StatusServer{Response: answer}), "safe-to-stop"}, row.args...)...)
		require.Equal(t, row.code, code, "%s%s", out, errs)
		require.Contains(t, out+errs, row.want)
	}
}
