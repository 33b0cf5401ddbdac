package crossshard

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// partnersAfter returns the record of the shard "a" after commits with one other shard.
func partnersAfter(other string, revisions ...int64) *kvdpb.TxnPartners {
	record := &kvdpb.TxnPartners{}
	for _, revision := range revisions {
		AddPartners(record, &kvdpb.Prepared{
			Anchor: []byte("a"), PackedParticipants: AppendParticipant(AppendParticipant(nil, Participant{Key: []byte("a")}), Participant{Key: []byte(other)}),
			Staged: &kvdpb.StagedWrites{FirstRevision: revision, LastRevision: revision},
		})
	}
	return record
}

func TestIdleShardIsInDoubtOnlyIfItHasMissedATruncatedCommit(t *testing.T) {
	merged := partnersAfter("m", 7)
	MergePartners(merged, partnersAfter("z", 500))
	for name, c := range map[string]struct {
		partners *kvdpb.TxnPartners
		whole    int64
	}{
		"no transactions":                      {partnersAfter("z"), math.MaxInt64},
		"transactions with another shard":      {partnersAfter("m", 500, 1500), math.MaxInt64},
		"it has the last commit":               {partnersAfter("z", 5, 10), math.MaxInt64},
		"the later commits are in the log":     {partnersAfter("z", 10, 1500, 1600), math.MaxInt64},
		"a later commit is truncated":          {partnersAfter("z", 10, 500), 10},
		"only the first one is truncated":      {partnersAfter("z", 10, 500, 1500), 10},
		"a merged shard has the later commit":  {merged, 10},
		"the record has dropped some partners": {&kvdpb.TxnPartners{Others: 11}, 10},
		"an older release has applied the log": {nil, 10},
	} {
		found := Survivors{
			{Start: []byte("a"), Revision: 2000, Horizon: 1000, Partners: c.partners},
			{Start: []byte("m"), Revision: 2000, Partners: &kvdpb.TxnPartners{}},
			{Start: []byte("z"), Revision: 10, Partners: &kvdpb.TxnPartners{}},
		}.Audit(nil)
		require.Equal(t, c.whole, found.Whole(), name)
	}
}

func TestRecordOfPartnersIsBoundedAndCoversThoseItDrops(t *testing.T) {
	record := &kvdpb.TxnPartners{}
	for i := range int64(maxPartners + 2) {
		MergePartners(record, partnersAfter(string(rune(0x100+i)), i+1))
	}
	require.Len(t, record.Partners, maxPartners)
	require.EqualValues(t, 2, record.Others)
}
