package clusterstate

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func limitNames(s *State) (names []string) {
	for _, l := range s.View(nil, 1).Limits() {
		names = append(names, l.Name)
	}
	return names
}

func TestRateLimitChangeIsCompareAndSwap(t *testing.T) {
	a, b := &kvdpb.Limit{Name: "a", Prefix: []byte("a/"), Writes: 5}, &kvdpb.Limit{Name: "b", User: "b", Bytes: 5}
	s := servingState(t, 1)
	want(t, invalid, do(s, &kvdpb.ChangeLimit{After: a}))
	s = historyState(t)
	before := s.View(nil, 1)
	want(t, none, do(s, &kvdpb.ChangeLimit{After: b}))
	want(t, none, do(s, &kvdpb.ChangeLimit{After: a}))
	require.Equal(t, []string{"a", "b"}, limitNames(s))
	require.False(t, s.View(before, 2).SameNews(before))
	require.Empty(t, before.Limits(), "a view stays what it was")

	more := proto.CloneOf(a)
	more.Writes = 6
	want(t, none, do(s, &kvdpb.ChangeLimit{Before: a, After: more}))
	want(t, none, do(s, &kvdpb.ChangeLimit{Before: a, After: more}))
	want(t, invalid, do(s, &kvdpb.ChangeLimit{Before: more, After: b}))
	want(t, stale, do(s, &kvdpb.ChangeLimit{Before: a}))
	want(t, stale, do(s, &kvdpb.ChangeLimit{After: a}))
	want(t, invalid, do(s, &kvdpb.ChangeLimit{}))
	require.EqualValues(t, 6, s.View(nil, 1).Limit("a").Writes)
	want(t, none, do(s, &kvdpb.ChangeLimit{Before: more}))
	want(t, none, do(s, &kvdpb.ChangeLimit{Before: more}))
	require.Equal(t, []string{"b"}, limitNames(s))
	require.Nil(t, s.View(nil, 1).Limit("a"))
	require.NoError(t, s.Check())
}

func TestRateLimitsArePersisted(t *testing.T) {
	s, st := historyState(t), &memoryStorage{}
	for i := range 20 {
		want(t, none, do(s, &kvdpb.ChangeLimit{After: &kvdpb.Limit{Name: fmt.Sprintf("%08d", i), Writes: 1}}))
	}
	st.take(t, s)
	want(t, none, do(s, &kvdpb.ChangeLimit{Before: &kvdpb.Limit{Name: "00000003", Writes: 1}}))
	st.take(t, s)
	loaded, err := LoadState(st)
	require.NoError(t, err)
	sent, err := StateFromProto(proto.CloneOf(s.Proto()))
	require.NoError(t, err)
	for _, same := range []*State{loaded, sent} {
		require.Len(t, limitNames(same), 19)
		require.Equal(t, limitNames(s), limitNames(same))
	}
}

func TestInvalidRateLimitsAreRejected(t *testing.T) {
	for text, l := range map[string]*kvdpb.Limit{
		"needs a name":        {Writes: 1},
		"must be printable":   {Name: "a\nb", Writes: 1},
		"at most 64 bytes":    {Name: strings.Repeat("a", 65), Writes: 1},
		"limits nothing":      {Name: "a", User: "x"},
		"the maximum is 1024": {Name: "a", Prefix: make([]byte, 1025), Writes: 1},
		"the maximum is 256":  {Name: "a", User: strings.Repeat("a", 257), Writes: 1},
	} {
		require.ErrorContains(t, CheckLimit(l), text)
	}
	require.NoError(t, CheckLimit(&kvdpb.Limit{Name: "Büro 7", Bytes: 1}))

	s := historyState(t)
	propose := func(c *kvdpb.ChangeLimit) error { return CheckProposal(s.View(nil, 1), Command(c)) }
	for i := range maxLimits {
		l := &kvdpb.Limit{Name: fmt.Sprint(i), Writes: 1}
		require.NoError(t, propose(&kvdpb.ChangeLimit{After: l}))
		want(t, none, do(s, &kvdpb.ChangeLimit{After: l}))
	}
	one := s.View(nil, 1).Limit("7")
	require.ErrorContains(t, propose(&kvdpb.ChangeLimit{After: &kvdpb.Limit{Name: "x", Writes: 1}}), "the maximum of 1000 limits")
	require.NoError(t, propose(&kvdpb.ChangeLimit{Before: one, After: &kvdpb.Limit{Name: "7", Writes: 2}}))
	require.NoError(t, propose(&kvdpb.ChangeLimit{Before: one}))
}
