package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestQuotaAlarmAdvisesCompactionOnlyIfItFreesSpace(t *testing.T) {
	const quota, compact = 1000, "kvctl compaction --physical 99 && kvctl alarm disarm"
	for _, row := range []struct {
		name          string
		size, history int64
		command       string
	}{
		{"live keys only", 1000, 0, "kvctl space"},
		{"too little history for a lowered quota", 3000, 1000, "kvctl space"},
		{"history", 1000, 400, compact},
		{"space was freed", 100, 0, "kvctl alarm disarm"},
	} {
		t.Run(row.name, func(t *testing.T) {
			s := well()
			s.Alarms = []*kvdpb.Alarm{{Member: 2, Type: kvdpb.Alarm_NO_SPACE, Cause: kvdpb.Alarm_QUOTA}}
			r := s.Members[1].Report
			r.QuotaBytes, r.StoreBytes, r.HistoryBytes = quota, row.size, &row.history
			problems := findProblems(s, &census{revision: 99}, name)
			require.Len(t, problems, 1)
			require.Equal(t, row.command, problems[0].Command)
			require.Contains(t, problems[0].Advice, "raise the quota")
		})
	}
}
