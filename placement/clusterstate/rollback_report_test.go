package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func TestRollbackReportNeedsLevel11AndSurvivesRestart(t *testing.T) {
	report := func(etcd string) *kvdpb.StandbyCommand {
		return &kvdpb.StandbyCommand{Step: &kvdpb.StandbyCommand_Rollback{Rollback: &kvdpb.RollbackReport{Etcd: etcd, Lost: true}}}
	}
	s := freshState(t)
	s.Level = version.Level10
	want(t, invalid, do(s, report("http://old:2379")))
	s.Level = version.Level11
	want(t, none, do(s, report("http://old:2379")))
	require.True(t, reloaded(t, s).View(nil, 1).Rollback().Lost)
	want(t, none, do(s, report("")))
	require.Nil(t, reloaded(t, s).View(nil, 1).Rollback())
}
