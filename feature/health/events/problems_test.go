package events

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// statusWith returns a status of two running members, as m1 sees it.
func statusWith(problems ...*kvdpb.Problem) *kvdpb.StatusResponse {
	return &kvdpb.StatusResponse{MemberId: 1, Voters: 2, VotersUp: 2, Problems: problems, Members: []*kvdpb.MemberStatus{
		{MemberId: 1, Up: true, Report: &kvdpb.MemberReport{}}, {MemberId: 2, Up: true, Report: &kvdpb.MemberReport{}},
	}}
}

// lasting passes a status to the node several times, and returns the messages of the new events.
func (n *testNode) lasting(t *testing.T, s *kvdpb.StatusResponse) (messages []string) {
	before := n.listed(t)
	for range 3 {
		n.RecordProblems(s)
	}
	for _, e := range slices.Backward(n.listed(t)) {
		if !slices.Contains(before, e) {
			messages = append(messages, e.Message)
		}
	}
	return messages
}

func TestEveryKindOfProblemHasAStartAndAnEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t)
		require.Empty(t, n.lasting(t, statusWith()))
		for kind := range kvdpb.Problem_Kind_name {
			p := &kvdpb.Problem{Kind: kvdpb.Problem_Kind(kind), MemberId: 2, What: fmt.Sprint("problem ", kind)}
			require.Equal(t, []string{p.What}, n.lasting(t, statusWith(p)))
			require.True(t, n.listed(t)[0].Warning)
			require.Empty(t, n.lasting(t, statusWith(&kvdpb.Problem{Kind: p.Kind, MemberId: 2, What: "a newer text"})))
			require.Equal(t, []string{"ended: " + p.What}, n.lasting(t, statusWith()))
		}
	})
}

func TestEndOfAProblemStatesItsWholeDuration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t)
		for range 2 {
			for shards := range uint32(2) {
				n.lasting(t, statusWith(&kvdpb.Problem{Kind: kvdpb.Problem_MEMBER_DOWN, What: "m2 is down, for 1 second; more", ShardCount: shards}))
				time.Sleep(14 * time.Second)
			}
			require.Equal(t, []string{"ended: m2 is down; more"}, n.lasting(t, statusWith()))
			require.Equal(t, "it was reported for 28s", n.listed(t)[0].Reason)
			time.Sleep(time.Minute)
		}
	})
}

func TestProblemOfOneStatusLeavesNoEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t)
		for range 3 {
			require.True(t, n.RecordProblems(statusWith(&kvdpb.Problem{Kind: kvdpb.Problem_SHARDS_ELECTING})))
			require.False(t, n.RecordProblems(statusWith()))
		}
		require.Empty(t, n.listed(t))
	})
}

func TestProblemsOfOneKindBeginSpreadAndEndSeparately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t)
		tenant := func(name string) *kvdpb.Problem {
			return &kvdpb.Problem{Kind: kvdpb.Problem_TENANT_IN_TROUBLE, What: name, Command: "kvctl tenant show " + name}
		}
		lost := func(count uint32) *kvdpb.Problem {
			return &kvdpb.Problem{Kind: kvdpb.Problem_SHARDS_LOST, What: fmt.Sprint(count, " lost"), ShardCount: count}
		}
		require.Equal(t, []string{"a", "b", "2 lost"}, n.lasting(t, statusWith(tenant("a"), tenant("b"), lost(2))))
		require.Equal(t, []string{"ended: a"}, n.lasting(t, statusWith(tenant("b"), lost(1))))
		require.Equal(t, []string{"3 lost"}, n.lasting(t, statusWith(tenant("b"), lost(3))))
	})
}

func TestMissingInformationNeitherBeginsNorEndsAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t)
		n.lasting(t, statusWith(&kvdpb.Problem{Kind: kvdpb.Problem_DISK_NEARLY_FULL, MemberId: 2}, &kvdpb.Problem{Kind: kvdpb.Problem_SHARDS_LOST}))
		silent := statusWith(&kvdpb.Problem{Kind: kvdpb.Problem_SHARDS_LOST})
		silent.Members[1].Report = nil
		require.Empty(t, n.lasting(t, silent))

		cutOff := statusWith(
			&kvdpb.Problem{Kind: kvdpb.Problem_NO_MAJORITY, MemberId: 1, What: "quorum is lost"},
			&kvdpb.Problem{Kind: kvdpb.Problem_MEMBER_DOWN, MemberId: 2},
		)
		cutOff.VotersUp, cutOff.Members[1] = 1, &kvdpb.MemberStatus{MemberId: 2}
		require.Equal(t, []string{"quorum is lost"}, n.lasting(t, cutOff))
	})
}

func TestNextLeaderEndsAProblemOnceDespiteAnotherClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, next := newTestNode(t), newTestNode(t)
		full := statusWith(&kvdpb.Problem{Kind: kvdpb.Problem_DISK_NEARLY_FULL, MemberId: 1, What: "full"})
		first.lasting(t, full)
		events := first.cfg.Log.List(&kvdpb.EventListRequest{Limit: eventlog.MaxListed}).Events
		events[0].UnixMicros += time.Minute.Microseconds()
		next.cfg.Log.Merge(events)
		require.Empty(t, next.lasting(t, full))
		require.Equal(t, []string{"ended: full"}, next.lasting(t, statusWith()))
		require.Equal(t, []string{"full"}, next.lasting(t, full))
	})
}

func TestOutageBeginsAtTheLastActivity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newTestNode(t)
		lastWrite := time.Now()
		time.Sleep(time.Minute)
		n.cfg.Log.Record(&kvdpb.ClusterEvent{Message: "m2 is shutting down"})
		time.Sleep(time.Hour)
		n.cfg.Log.Record(&kvdpb.ClusterEvent{Message: "m1 is starting", Running: new(true)})
		time.Sleep(time.Second)
		n.RecordOutage(lastWrite, time.Now(), time.Now())
		events := n.listed(t)
		require.Len(t, events, 4)
		require.Equal(t, "the outage lasted up to 1h0m2s", events[0].Reason)
		require.Equal(t, "all members are down", events[2].Message)
		require.Empty(t, n.lasting(t, statusWith()), "the outage has ended already")
	})
}
