package admincmd

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestLimitListShowsAllowedAndUsedRates(t *testing.T) {
	var out strings.Builder
	team := &kvdpb.Limit{Name: "team-a", Prefix: []byte("/team-a/"), Writes: 500, Bytes: 10 << 20}
	require.NoError(t, showLimits(&out, &kvdpb.LimitsResponse{
		Limits: []*kvdpb.LimitState{
			{Limit: &kvdpb.Limit{Name: "batch", User: "eve\x1b", Writes: 1}, Uses: []*kvdpb.LimitUse{{Measure: kvdpb.LimitUse_WRITES, UsedPerSecond: 0.5}}},
			{Limit: team, Uses: []*kvdpb.LimitUse{
				{Measure: kvdpb.LimitUse_WRITES, UsedPerSecond: 498.4, Waited: 1204, Refused: 17, RefusedPerSecond: 2},
				{Measure: kvdpb.LimitUse_BYTES, UsedPerSecond: 1 << 20},
			}},
		},
		Silent: []*kvdpb.SilentMember{{Name: "m2", Why: "it is down"}},
	}))
	require.Equal(t, `NAME    FOR            COUNTS  ALLOWED/S  USED/S   WAITED  REFUSED
batch   user eve\x1b   writes  1.0        0.5      0       0
team-a  keys /team-a/  writes  500        498      1204    17 (now 2.0 per second)
team-a  keys /team-a/  bytes   10 MiB     1.0 MiB  0       0
m2 is not included: it is down
`, out.String())
	require.Equal(t, "team-a (keys /team-a/): 500 writes, 10 MiB per second", limitWords(team))
	out.Reset()
	require.NoError(t, showLimits(&out, &kvdpb.LimitsResponse{}))
	require.Contains(t, out.String(), "(no limits)")
}

func TestLimitSetSendsOnlyTheSpecifiedFlags(t *testing.T) {
	read := func(args ...string) (*kvdpb.LimitSetRequest, error) {
		var f limitFlags
		cmd := newLimitSetCommand(nil, &f)
		require.NoError(t, cmd.ParseFlags(args))
		return f.request("a", cmd.Flags().Changed)
	}
	req, err := read("--prefix", "", "--bytes", "10MiB", "--writes", "0")
	require.NoError(t, err)
	require.NotNil(t, req.Prefix)
	require.Empty(t, req.Prefix)
	require.EqualValues(t, 10<<20, *req.Bytes)
	require.Zero(t, *req.Writes)
	require.Nil(t, req.Requests)
	req, err = read("--prefix", `"\x00\xff"`, "--for-user", "batch")
	require.NoError(t, err)
	require.Equal(t, "\x00\xff", string(req.Prefix))
	require.Equal(t, "batch", *req.User)
	_, err = read("--bytes", "much")
	require.ErrorContains(t, err, "such as 10MiB")
	_, err = read()
	require.ErrorContains(t, err, "no values specified")
}
