package placement

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Users and roles survive a restart, and deleted ones stay deleted.
func TestUsersAndRolesSurviveRestart(t *testing.T) {
	s := servingState(t, 1)
	st := newMemStorage()
	id, index := uint64(0), uint64(0)
	save := func() {
		changes, err := s.TakeChanges()
		require.NoError(t, err)
		index++
		require.NoError(t, st.Write(index, changes))
	}
	change := func(c *kvdpb.AuthCommand) {
		id++
		c.Id, c.Checked = id, s.Auth.Version()
		want(t, none, do(s, c))
		save()
		back, err := clusterstate.LoadState(st)
		require.NoError(t, err)
		require.True(t, proto.Equal(s.Proto(), back.Proto()), "%v\n%v", s.Proto(), back.Proto())
	}
	save()
	user := func(name string) *kvdpb.AuthCommand {
		return &kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_AddUser{AddUser: &kvdpb.AuthPutUser{Name: name, PasswordHash: []byte("hash")}}}
	}
	change(user("root"))
	change(user("user/with\x00anything"))
	change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_AddRole{AddRole: &kvdpb.AuthName{Name: "r"}}})
	change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_GrantPermission{GrantPermission: &kvdpb.AuthGrantPermission{
		Role: "r", Permission: &kvdpb.AuthPermission{Key: []byte("k")}}}})
	change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_GrantRole{GrantRole: &kvdpb.AuthGrant{User: "root", Role: "root"}}})
	change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_Switch{Switch: &kvdpb.AuthSwitch{On: true, Secret: make([]byte, authstate.SecretBytes)}}})
	change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_DeleteUser{DeleteUser: &kvdpb.AuthName{Name: "user/with\x00anything"}}})
	change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_DeleteRole{DeleteRole: &kvdpb.AuthName{Name: "r"}}})
	require.Equal(t, []string{"root"}, s.Auth.Users())
	require.Empty(t, s.Auth.Roles())

	// They also survive a round trip through a snapshot.
	other := newMemStorage()
	m := NewMachine(other.open, func(*clusterstate.View) {})
	_, err := m.Open(nil)
	require.NoError(t, err)
	m.state = s
	m.publishView(index)
	snapshot, err := m.PrepareSnapshot()
	require.NoError(t, err)
	_, got, err := readSnapshot(bytes.NewReader(snapshot.([]byte)))
	require.NoError(t, err)
	require.True(t, proto.Equal(s.Proto(), got.Proto()))
}
