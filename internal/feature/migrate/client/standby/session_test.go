package standby

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

type sessionRecorder struct {
	kvdpb.StandbyAdminClient
	incarnation uint64
	got         *kvdpb.StandbyFollow
}

func (r *sessionRecorder) Status(context.Context, *kvdpb.StandbyStatusRequest, ...grpc.CallOption) (*kvdpb.StandbyStatus, error) {
	return &kvdpb.StandbyStatus{Incarnation: r.incarnation}, nil
}

func (r *sessionRecorder) Follow(_ context.Context, req *kvdpb.StandbyFollow, _ ...grpc.CallOption) (*kvdpb.StandbyStatus, error) {
	r.got = req
	return &kvdpb.StandbyStatus{}, nil
}

func TestSessionOmitsNewFieldsForOlderStandby(t *testing.T) {
	full := &kvdpb.StandbyFollow{Source: 1, Name: "a", Feeder: 2, Again: true, RecordsClaims: true, Claim: 3, KeepAuth: true, Lifted: true}
	for incarnation, want := range map[uint64]*kvdpb.StandbyFollow{0: {Source: 1, Name: "a", Feeder: 2, Again: true}, 9: full} {
		admin := &sessionRecorder{incarnation: incarnation}
		_, err := beginSession(t.Context(), admin, full)
		require.NoError(t, err)
		require.True(t, proto.Equal(want, admin.got), "%v", admin.got)
	}
}
