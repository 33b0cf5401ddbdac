package restore

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/extsort"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const testMessageBytes = 1536 << 10

// destination records the imported batches, each as the list of its messages.
type destination struct {
	grpc.ClientConnInterface
	failure error
	// resets makes the connection break during every batch of several messages.
	resets  bool
	mu      sync.Mutex
	batches [][]*kvdpb.RestoreBatch
}

func (d *destination) take(parts ...*kvdpb.RestoreBatch) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.resets && len(parts) > 1 {
		return status.Error(codes.Unavailable, "connection reset")
	}
	d.batches = append(d.batches, parts)
	return d.failure
}

func (d *destination) Invoke(_ context.Context, _ string, req, _ any, _ ...grpc.CallOption) error {
	return d.take(req.(*kvdpb.RestoreBatch))
}

func (d *destination) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return &importStream{to: d}, nil
}

type importStream struct {
	grpc.ClientStream
	to    *destination
	parts []*kvdpb.RestoreBatch
}

func (s *importStream) SendMsg(m any) error {
	s.parts = append(s.parts, m.(*kvdpb.RestoreBatch))
	return nil
}

func (s *importStream) CloseSend() error  { return nil }
func (s *importStream) RecvMsg(any) error { return s.to.take(s.parts...) }

// sendRange sends one sorted range of 6 MiB, whose revisions have three events each.
func sendRange(t *testing.T, to *destination, password bool, tenant *kvdpb.TenantLimits) error {
	l := &loader{inFlight: semaphore.NewWeighted(inFlightBytes), job: &job{
		Config: Config{Conn: to, UsesPassword: password}, admin: kvdpb.NewRestoreAdminClient(to),
		before: &kvdpb.StandbyStatus{Capabilities: &kvdpb.MigrationCapabilities{MaxRequestBytes: testMessageBytes, TenantLimits: tenant}},
	}}
	l.calls, l.ctx = errgroup.WithContext(t.Context())
	sorter := extsort.New(extsort.Options{Dir: t.TempDir()})
	defer sorter.Close()
	row := etcdfile.AppendKeyValue(nil, &etcdfile.KeyValue{Key: []byte("k"), Value: make([]byte, 64<<10)})
	for i := range int64(96) {
		require.NoError(t, sorter.Add(etcdfile.AppendRevision(nil, etcdfile.Revision{Main: 2 + i/3, Sub: i % 3}), row))
	}
	l.calls.Go(func() error { return l.sendSorted(l.ctx, newKeyRange(nil), sorter) })
	return l.calls.Wait()
}

func TestBatchesAreLargeUnlessStreamsAreCostly(t *testing.T) {
	for name, c := range map[string]struct {
		password bool
		tenant   *kvdpb.TenantLimits
		streams  bool
	}{"cluster": {streams: true}, "password": {password: true}, "tenant": {tenant: &kvdpb.TenantLimits{}}} {
		to, events := &destination{}, 0
		require.NoError(t, sendRange(t, to, c.password, c.tenant), name)
		for _, parts := range to.batches {
			require.Equal(t, c.streams, len(parts) > 1, name)
			require.Zero(t, events%3, "%s: a batch holds whole revisions", name)
			for _, part := range parts {
				require.LessOrEqual(t, proto.Size(part), testMessageBytes, name)
				for _, e := range part.Events {
					require.EqualValues(t, events, 3*(e.Revision-2)+e.Sub, name)
					events++
				}
			}
		}
		require.Equal(t, 96, events, "%s: a sorted range leaves no batch in memory", name)
	}
}

func TestBatchesShrinkIfTheConnectionKeepsBreaking(t *testing.T) {
	to, events := &destination{resets: true}, 0
	require.NoError(t, sendRange(t, to, false, nil))
	for _, parts := range to.batches {
		require.Zero(t, events%3, "a batch holds whole revisions")
		for _, e := range parts[0].Events {
			require.EqualValues(t, events, 3*(e.Revision-2)+e.Sub)
			events++
		}
	}
	require.Equal(t, 96, events)
}

func TestNoBatchFollowsAFailedOne(t *testing.T) {
	to := &destination{failure: status.Error(codes.FailedPrecondition, "conflict")}
	require.ErrorIs(t, sendRange(t, to, false, nil), to.failure)
	require.Len(t, to.batches, 1)
}
