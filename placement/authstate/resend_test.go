package authstate

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A command may be sent again only while the state would recognize it.
func TestAuthCommandMayBeResentOnlyWhileStateCanDetectDuplicates(t *testing.T) {
	addRoles := func(s *State, firstID, n int) *State {
		for id := firstID; id < firstID+n; id++ {
			var err error
			s, _, err = s.Apply(&kvdpb.AuthCommand{
				Id: uint64(id), Change: &kvdpb.AuthCommand_AddRole{AddRole: &kvdpb.AuthName{Name: fmt.Sprint("r", id)}},
			})
			require.NoError(t, err)
		}
		return s
	}
	const id = 1000
	for _, earlier := range []int{0, 1, 2 * maxRecent} {
		before := addRoles(New(), 1, earlier)
		resendable := before.Resendable(id)
		for _, now := range []*State{before, addRoles(before, id, 1)} {
			require.True(t, resendable(now))
			require.True(t, resendable(addRoles(now, 2000, 10)))
			require.False(t, resendable(addRoles(now, 2000, maxRecent-1)), "about to be forgotten")
			require.False(t, resendable(addRoles(now, 2000, maxRecent)), "forgotten")
		}
	}
}
