package traffic

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/tests/history"
)

// slowKV responds to each put after a delay.
type slowKV struct {
	pb.KVClient
	after time.Duration
	err   error
}

func (s slowKV) Put(context.Context, *pb.PutRequest, ...grpc.CallOption) (*pb.PutResponse, error) {
	time.Sleep(s.after)
	return &pb.PutResponse{Header: &pb.ResponseHeader{Revision: 2}}, s.err
}

// TestLatencyCheckReportsUnexplainedSlowOrFailedRequests checks that a slow or failed request is a
// violation, unless an unplanned fault or a delay of the machine explains it.
func TestLatencyCheckReportsUnexplainedSlowOrFailedRequests(t *testing.T) {
	for _, c := range []struct {
		name string
		kv   slowKV
		// strike is how long before the request a two-second fault began. late is the machine delay
		// that the probe measured during the request.
		strike, late time.Duration
		want         string
	}{
		{name: "Quick", kv: slowKV{after: 900 * time.Millisecond}},
		{name: "Slow", kv: slowKV{after: 1100 * time.Millisecond}, want: "a request waited for 1.1s"},
		{name: "SlowMachine", kv: slowKV{after: 1900 * time.Millisecond}, late: 400 * time.Millisecond},
		{name: "SlowerThanTheMachine", kv: slowKV{after: 2900 * time.Millisecond}, late: 400 * time.Millisecond,
			want: "a request waited for 2.9s, of which the machine explains 1.2s"},
		{name: "Failed", kv: slowKV{err: errors.New("no")}, want: "a request failed"},
		{name: "FailedAfterStrike", kv: slowKV{err: errors.New("no")}, strike: time.Second},
		{name: "FailedLongAfterStrike", kv: slowKV{err: errors.New("no")}, strike: 3 * time.Second, want: "a request failed"},
		{name: "SlowAfterStrike", kv: slowKV{after: 2900 * time.Millisecond}, strike: time.Millisecond},
		{name: "SlowLongAfterStrike", kv: slowKV{after: 3100 * time.Millisecond}, strike: time.Millisecond, want: "a request waited for 1.101s"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				company := &Company{Traffic: New(), control: &control{}}
				if c.strike > 0 {
					company.Strike().Over(Election)
					time.Sleep(c.strike)
				}
				began := company.now()
				_, _ = company.Recorder.Do(t.Context(), c.kv, 0, "", history.Request{Put: &pb.PutRequest{}})
				company.control.mu.beats = []beat{{end: began + time.Millisecond + c.late, late: c.late}}
				err := company.checkLatencies(&Verdict{})
				if c.want == "" {
					require.NoError(t, err)
				} else {
					require.ErrorContains(t, err, c.want)
				}
			})
		})
	}
}

// TestMachineDelaysAreCountedOnlyWithinTheGivenTimeRange checks that control.late counts only the
// part of each measured machine delay that falls within the given interval.
func TestMachineDelaysAreCountedOnlyWithinTheGivenTimeRange(t *testing.T) {
	c := &control{}
	c.mu.beats = []beat{{end: 10, late: 0}, {end: 30, late: 10}, {end: 50, late: 5}}
	for _, want := range []struct{ from, to, late time.Duration }{{0, 100, 15}, {0, 20, 0}, {0, 25, 5}, {25, 47, 7}, {30, 45, 0}, {60, 70, 0}} {
		require.Equal(t, want.late, c.late(want.from, want.to), "between %d and %d", want.from, want.to)
	}
}
