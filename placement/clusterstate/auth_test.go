package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// An auth change is reported to subscribers. A rejected change leaves the auth version as it was.
func TestAuthChangeNotifiesSubscribers(t *testing.T) {
	s := servingState(t, 1)
	v1 := s.View(nil, 1)
	want(t, none, do(s, &kvdpb.AuthCommand{Id: 1, Change: &kvdpb.AuthCommand_AddRole{AddRole: &kvdpb.AuthName{Name: "r"}}}))
	v2 := s.View(v1, 2)
	require.False(t, v2.SameNews(v1))
	require.Nil(t, v1.Auth.Role("r"), "old views stay as they were")
	res := want(t, kvdpb.PlacementResult_AUTH_REFUSED,
		do(s, &kvdpb.AuthCommand{Id: 2, Change: &kvdpb.AuthCommand_AddRole{AddRole: &kvdpb.AuthName{Name: "r"}}}))
	require.Equal(t, "etcdserver: role name already exists", res.Reason)
	require.Equal(t, v2.Auth.Version(), s.Auth.Version())
}
