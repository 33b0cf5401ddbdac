package admincmd

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// busyScheduler has one operation, which waits.
type busyScheduler struct{ kvdpb.ShardAdminClient }

func (busyScheduler) ListOperations(context.Context, *kvdpb.ListOperationsRequest, ...grpc.CallOption) (*kvdpb.ListOperationsResponse, error) {
	return &kvdpb.ListOperationsResponse{Operations: []*kvdpb.ScheduledOperation{{What: "merge", Reason: "idle", Waiting: "m2 is down"}}}, nil
}

func TestRebalanceDoesNotDenyTheOperationsThatItLists(t *testing.T) {
	require.Equal(t, "There is nothing to do\n", describeRebalance(nil, nil))
	list, err := busyScheduler{}.ListOperations(t.Context(), nil)
	require.NoError(t, err)
	require.Equal(t, "There is nothing to do besides these operations\n\nWaiting:\n  merge: idle\n    cannot proceed yet: m2 is down\n",
		describeRebalance(nil, list))
}

func TestOperationsAreListedAsJSON(t *testing.T) {
	var out strings.Builder
	require.NoError(t, listOperations(t.Context(), &out, busyScheduler{}, "json"))
	require.JSONEq(t, `{"operations":[{"what":"merge","reason":"idle","waiting":"m2 is down","shards":[]}],"omitted":0}`, out.String())
}
