package migrate

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/types"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestFollowerIsUnhealthyUnlessItsLagIsKnownAndSmall(t *testing.T) {
	for want, r := range map[string]*kvdpb.StandbyReport{
		"":                     {Phase: "following", LagMs: 59_000},
		"up to 1m1s behind":    {Phase: "following", LagMs: 61_000},
		"lag is unknown":       {LagMs: -1},
		"unknown: no route":    {Phase: "saving", LagMs: -1, FirstCopy: true, Error: "no route"},
		"was stopped":          {Phase: "stopped", LagMs: -1},
		"neither the source":   {Phase: "fenced"},
		"kvctl has taken over": {Phase: "external", LagMs: -1},
		"source: a b":          {Phase: "diverged", Comparison: &kvdpb.StandbyComparison{Difference: "a\nb"}},
	} {
		p, warning := followerProblem(r, "a")
		require.Equal(t, want != "", p != nil, want)
		require.Contains(t, p.GetWhat(), want)
		require.False(t, warning, want)
	}
	_, warning := followerProblem(&kvdpb.StandbyReport{Phase: "copying", LagMs: -1, FirstCopy: true}, "a")
	require.True(t, warning)
}

type fixedView struct {
	Placement
	view *clusterstate.View
}

func (f fixedView) View() *clusterstate.View { return f.view }

func TestKeysBehindCertificatesAreNotCopiedToOpenStandby(t *testing.T) {
	for _, c := range []struct {
		url, ca                   string
		certified, users, refused bool
	}{
		{url: "http://0.0.0.0:1", certified: true, refused: true},
		{url: "https://0.0.0.0:1", certified: true, refused: true},
		{url: "http://0.0.0.0:1", ca: "ca.crt", certified: true, refused: true},
		{url: "https://0.0.0.0:1", ca: "ca.crt", certified: true},
		{url: "http://127.0.0.1:1", certified: true},
		{url: "http://0.0.0.0:1", certified: true, users: true},
		{url: "http://0.0.0.0:1"},
	} {
		member := &config.Config{ListenClientURLs: types.MustNewURLs([]string{c.url})}
		member.ClientTLS.TrustedCAFile = c.ca
		f := NewFollower(NewStandby(Config{Placement: fixedView{view: clusterstate.NewState().View(nil, 1)}}), FollowerConfig{Exposed: member.AdmitsAnyHost})
		require.Equal(t, c.refused, f.checkAccess(&connection{certified: c.certified}, c.users) != nil, "%+v", c)
	}
}
