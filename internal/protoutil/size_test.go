package protoutil

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestOverheadCoversTheElementsOfNestedLists(t *testing.T) {
	const n = 1000
	users, batch := &kvdpb.AuthState{Users: []*kvdpb.AuthUser{{Roles: make([]string, n)}}, Roles: []*kvdpb.AuthRole{{}}}, &kvdpb.RestoreBatch{}
	for range n {
		users.Roles[0].Permissions = append(users.Roles[0].Permissions, &kvdpb.AuthPermission{})
		batch.Events = append(batch.Events, &kvdpb.HistoryEvent{})
	}
	for m, each := range map[proto.Message]uintptr{
		&kvdpb.RestoreFinishRequest{Users: users}: reflect.TypeFor[kvdpb.AuthPermission]().Size() + reflect.TypeFor[string]().Size(),
		batch: reflect.TypeFor[kvdpb.HistoryEvent]().Size(),
	} {
		b, err := proto.Marshal(m)
		require.NoError(t, err)
		var e EncodedMessage
		require.NoError(t, proto.Unmarshal(b, e.Target()))
		require.EqualValues(t, len(b), e.Len())
		decoded := m.ProtoReflect().New().Interface()
		require.True(t, ExpandsWhenDecoded(decoded))
		require.GreaterOrEqual(t, e.Overhead(decoded), int64(n*each))
		require.Less(t, e.Overhead(decoded), int64(2*n*each))
		require.NoError(t, e.Decode(decoded))
		require.True(t, proto.Equal(m, decoded))
	}
	require.False(t, ExpandsWhenDecoded(&kvdpb.StandbyLease{}))
}
