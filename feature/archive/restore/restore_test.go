package restore

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestSplitKeysDividePeriodicWritesEvenly(t *testing.T) {
	s, value := newSurvey(0), make([]byte, 1024-rowOverhead-4)
	for i := range int64(100_000) {
		s.add(etcdfile.Revision{Main: i + 2}, &etcdfile.KeyValue{Key: fmt.Append(nil, 1000+i%4*1000+i/4%1000), Value: value})
	}
	require.Less(t, len(s.samples), maxSamples)
	keys := s.splitKeys(8)
	require.Len(t, keys, 7)
	for i, key := range keys {
		n, err := strconv.Atoi(string(key))
		require.NoError(t, err)
		require.InDelta(t, 1500+500*i, n, 50)
	}
}

func TestImportWaitsBeforeADiskReachesItsReserve(t *testing.T) {
	full := func(replicas uint32, free, remaining int64) bool {
		report := &kvdpb.MemberReport{Disks: []*kvdpb.DiskRoom{{Total: 2000, Free: free, Reserve: 100}}}
		return fullMember(&kvdpb.StatusResponse{Members: []*kvdpb.MemberStatus{{Replicas: 1}, {Replicas: replicas, Report: report}}}, remaining) != nil
	}
	require.True(t, full(1, 150, 1000))
	require.False(t, full(1, 250, 1000))
	require.False(t, full(1, 150, 10), "the rest fits")
	require.False(t, full(0, 150, 1000), "the member receives nothing")
}

// fullDisk reports one member whose disk has reached its reserve.
type fullDisk struct{ kvdpb.ShardAdminClient }

func (fullDisk) Status(context.Context, *kvdpb.StatusRequest, ...grpc.CallOption) (*kvdpb.StatusResponse, error) {
	report := &kvdpb.MemberReport{Disks: []*kvdpb.DiskRoom{{Total: 2000, Free: 100, Reserve: 100}}}
	return &kvdpb.StatusResponse{Members: []*kvdpb.MemberStatus{{Name: "m2", Replicas: 1, Report: report}}}, nil
}

func TestPauseForDiskSpaceIsAnnouncedOnce(t *testing.T) {
	var said []string
	j := &job{shards: fullDisk{}}
	j.Say = func(format string, args ...any) { said = append(said, fmt.Sprintf(format, args...)) }
	j.progress.enter(importing, 1000)
	j.checkDisks(t.Context())
	j.checkDisks(t.Context())
	require.Len(t, said, 1)
	require.Contains(t, said[0], "m2 is short of disk space")
}

// fixedHashes reports the first hashed revision as the hash of every range.
type fixedHashes struct{ kvdpb.RestoreAdminClient }

func (fixedHashes) Inspect(_ context.Context, req *kvdpb.RestoreInspectRequest, _ ...grpc.CallOption) (*kvdpb.RestoreRangeStatus, error) {
	return &kvdpb.RestoreRangeStatus{Hash: uint32(req.Hash.From)}, nil
}

func TestVerifyNeedsBothHashesToMatch(t *testing.T) {
	j := &job{Config: Config{Say: t.Logf}, admin: fixedHashes{}}
	verify := func(history, source uint32) error {
		return j.verify(t.Context(), []*keyRange{newKeyRange(nil), newKeyRange([]byte("m"))},
			&kvdpb.StandbyRestore{Compacted: 3, Revision: 9, Hash: history}, &kvdpb.ArchiveHash{Revision: 7, Sum: source})
	}
	require.NoError(t, verify(6, 14))
	require.ErrorIs(t, verify(5, 14), errMismatch)
	require.ErrorIs(t, verify(6, 13), errMismatch)
}

func TestResumingAnOlderRevisionWarns(t *testing.T) {
	resume := func(newest int64) (said string) {
		w := archive.Wanted{Catalog: &archive.Catalog{}, Revision: newest}
		j := &job{
			Config: Config{Newest: true, Say: func(format string, args ...any) { said += fmt.Sprintf(format, args...) }},
			before: &kvdpb.StandbyStatus{Standby: &kvdpb.Standby{Restore: &kvdpb.StandbyRestore{Timeline: w.Catalog.Timeline.String(), Revision: 20}}},
		}
		j.resume(&w)
		require.EqualValues(t, 20, w.Revision)
		return said
	}
	require.NotContains(t, resume(20), "Warning")
	require.Contains(t, resume(37), "the changes after revision 20 will not be restored")
}

func TestResumeKeepsTheOptionsThatTheFlagsOmit(t *testing.T) {
	unfinished := &kvdpb.Standby{}
	run := func(flags Config, at time.Time) []any {
		w := archive.Wanted{Catalog: &archive.Catalog{}, Revision: 20, At: at}
		flags.Say = t.Logf
		j := &job{Config: flags, options: flags.optionsFor(&w), before: &kvdpb.StandbyStatus{Standby: unfinished}}
		j.resume(&w)
		unfinished.Restore, unfinished.RestoreOptions = &kvdpb.StandbyRestore{Timeline: w.Catalog.Timeline.String(), Revision: 20}, j.options
		return []any{int(j.options.Bump), w.At}
	}
	bare, chosen, end := Config{Newest: true, DefaultBump: true}, time.Unix(100, 0), time.Unix(900, 0)
	first := run(bare, end)
	require.GreaterOrEqual(t, first[0], 1_000_000_000)
	require.Equal(t, first, run(bare, end))
	require.Equal(t, []any{0, end}, run(Config{Newest: true}, end), "--bump-revision 0")
	for i, at := range []time.Time{chosen, {}} { // --at, then --rev
		want := []any{1000 + i, at}
		require.Equal(t, want, run(Config{Bump: int64(1000 + i)}, at), "flags take precedence")
		require.Equal(t, want, run(bare, end))
		require.Equal(t, want, run(bare, end), "after a second interruption")
	}
}
