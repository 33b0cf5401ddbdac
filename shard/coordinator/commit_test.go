package coordinator

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/ownership"
)

func TestStageOutcomes(t *testing.T) {
	reply := func(o kvdpb.PartReply_Outcome) handler { return replyWith(&kvdpb.PartReply{Outcome: o}) }
	abortedSince := func(horizon int64) handler {
		return replyWith(&kvdpb.PartReply{Outcome: kvdpb.PartReply_ABORTED, Horizon: &horizon})
	}
	lost, logged := failWith(Unknown), reply(kvdpb.PartReply_STAGED)
	commit, abort := []int64{base + 1}, []int64{0}
	for name, c := range map[string]struct {
		owner     handler
		err       error
		decisions []int64
	}{
		"staged":                   {logged, nil, commit},
		"sent late":                {inTurn(failWith(NotSent), logged), nil, commit},
		"never sent":               {failWith(NotSent), ErrRetry, abort},
		"refused":                  {failWith(Refused), ErrRetry, abort},
		"reservation lost":         {reply(kvdpb.PartReply_ABORTED), ErrRetry, abort},
		"failed, then staged":      {inTurn(failWith(Failed), logged), nil, commit},
		"lost, then staged":        {inTurn(lost, reply(kvdpb.PartReply_PENDING), logged), nil, commit},
		"lost, then committed":     {inTurn(lost, reply(kvdpb.PartReply_COMMITTED)), nil, commit},
		"lost, then aborted":       {inTurn(lost, abortedSince(base)), ErrRetry, abort},
		"lost, possibly forgotten": {inTurn(lost, abortedSince(base+1)), ErrUnknown, abort},
		"lost, then frozen":        {inTurn(lost, reply(kvdpb.PartReply_ABORTED)), ErrUnknown, abort},
		"lost, then refused":       {inTurn(lost, failWith(Refused)), ErrUnknown, nil},
		"lost, then not sent":      {inTurn(lost, failWith(NotSent)), ErrUnknown, nil},
		"silent":                   {hang, ErrUnknown, nil},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, f *cluster) {
				f.on('b', c.owner, "stage", "inquire")
				require.ErrorIs(t, (<-f.submit(puts("a", "b"))).err, c.err)
				sleep(time.Minute)
				var decisions []int64
				for _, s := range f.received('a', "decide") {
					decisions = append(decisions, s.GetDecide().Revision)
				}
				require.Equal(t, c.decisions, decisions)
				require.Equal(t, c.err == nil, len(f.received('a', "forget")) == 1)
				if decisions == nil {
					clear(f.held) // real owners would finish the group
				}
			})
		})
	}
}

func TestRecordsStayUntilAllShardsHaveAppliedTheDecision(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.on('b', failWith(Unknown), "decide")
		succeeds(t, f.submit(puts("a", "b")))
		sleep(time.Minute)
		require.Empty(t, f.received('a', "forget"))
		clear(f.held)
	})
}

func TestUnknownOutcomeAffectsOnlyTransactionsWithEffects(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.on('b', inTurn(f.execute, failWith(Unknown), replyWith(&kvdpb.PartReply{Outcome: kvdpb.PartReply_ABORTED})), "stage")
		f.submit(puts("a", "b"))
		write, read, evaluated := f.submit(puts("a", "b")), f.submit(failingCompare()), f.submitEvaluated("a1", "b1")
		require.ErrorIs(t, (<-write).err, ErrUnknown)
		require.ErrorIs(t, (<-evaluated).err, ErrUnknown)
		require.ErrorIs(t, (<-read).err, ErrRetry)
	})
}

func TestGroupWithoutEffectsNeedsConfirmation(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		require.EqualValues(t, base, succeeds(t, f.submit(failingCompare())).revision)
		for _, h := range []handler{failWith(Refused), hang} {
			f.on('b', h, "confirm")
			require.ErrorIs(t, (<-f.submit(failingCompare())).err, ErrRetry)
		}
		require.Empty(t, f.received('a', "stage"))
	})
}

func TestOutdatedAuthVersionIsRejected(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		require.ErrorIs(t, (<-f.submitAs(Request{Auth: 5}, puts("a", "b"))).err, ownership.ErrOldAuth)
		require.ErrorIs(t, (<-f.submitAs(Request{Auth: 5}, failingCompare())).err, ownership.ErrOldAuth)
		require.EqualValues(t, base, f.revision.Load())
	})
}

func TestPackedListHasEveryParticipant(t *testing.T) {
	g := &group{shards: []*participant{
		{reply: &kvdpb.PartReply{FirstKey: []byte("m"), Generation: 1, Epoch: 2}},
		{reply: &kvdpb.PartReply{FirstKey: []byte("a"), Generation: 3, Epoch: 4}},
	}}
	want := []crossshard.Participant{{Key: []byte("m"), Generation: 1, Epoch: 2}, {Key: []byte("a"), Generation: 3, Epoch: 4}}
	require.Equal(t, want, crossshard.ParticipantsOf(&kvdpb.Prepared{PackedParticipants: g.packParticipants()}))
}
