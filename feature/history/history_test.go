package history

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/feature/history/undotest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// losingStore is a store that loses the response to the first write. After that write is applied,
// and before it returns a timeout, it calls the function in the field then.
type losingStore struct {
	*undotest.Store
	then func()
}

func (s *losingStore) Txn(ctx context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error) {
	resp, err := s.Store.Txn(ctx, req)
	if then := s.then; then != nil && len(req.Compare) > 0 {
		s.then = nil
		then()
		return nil, rpctypes.ErrGRPCTimeout
	}
	return resp, err
}

func TestUndoWriteWithLostResponseIsNotAppliedTwice(t *testing.T) {
	m := undotest.New()
	to := m.Put("a", "1", 0)
	req := Request{To: to, Until: m.Delete("a")}
	var left []*kvdpb.UndoDifference
	require.NoError(t, Write(t.Context(), &losingStore{m, func() { m.Delete("a") }}, req, func(p *kvdpb.UndoProgress) error {
		left = append(left, p.Left...)
		return nil
	}))
	require.Empty(t, m.At(m.Newest(), ""), "another client has deleted what the lost attempt created")
	require.Len(t, left, 1)
}

func TestRevertingAnUndoKeepsWritesOfOtherClients(t *testing.T) {
	m := undotest.New()
	var puts []*pb.RequestOp
	var keys []string
	for i := range wholeKeys + 1 {
		keys = append(keys, fmt.Sprint("user", i))
		puts = append(puts, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(keys[i])}}})
	}
	m.Put("old0", "", 0)
	m.Put("old1", "", 0)
	to := m.Change(puts...)
	m.Delete(keys...)
	want, n := map[string]string{}, 0
	m.Before = func() error {
		m.Delete(fmt.Sprint("old", n))
		m.Put(fmt.Sprint("order", n), "x", 0)
		want[fmt.Sprint("order", n)] = "x"
		n++
		return nil
	}
	done := write(t, m, Request{To: to, Until: m.Newest()})
	m.Before = nil
	write(t, m, Request{To: done.First - 1, Until: done.Last, WrittenByUndo: true})
	require.Equal(t, want, m.At(m.Newest(), ""))
}
