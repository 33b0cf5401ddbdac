package undotest

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// State is a whole store at one revision.
type State map[string]*mvccpb.KeyValue

// Store keeps the state at every revision. Its methods are safe for concurrent use, but direct
// access to its fields is not.
type Store struct {
	mu sync.Mutex
	// States is indexed by revision. Revisions 0 and 1 are empty.
	States []State
	// Lives is the set of live leases.
	Lives map[int64]struct{}
	// Before, if set, is called before each write transaction of an undo, without the lock held.
	Before func() error
	// After is called after each successful write of an undo. An error simulates a lost response.
	After func() error
	// Writes holds the number of keys that each revision changed.
	Writes map[int64]int
	// undone holds the revisions that Txn has written.
	undone map[int64]bool
}

// New makes an empty store.
func New() *Store {
	return &Store{States: []State{{}, {}}, Lives: map[int64]struct{}{}, Writes: map[int64]int{}, undone: map[int64]bool{}}
}

// Newest returns the current revision.
func (m *Store) Newest() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return int64(len(m.States) - 1)
}

// At returns the keys with a prefix and their values, as of a revision.
func (m *Store) At(revision int64, prefix string) map[string]string {
	m.mu.Lock()
	defer m.mu.Unlock()
	seen := map[string]string{}
	for key, kv := range m.States[revision] {
		if strings.HasPrefix(key, prefix) {
			seen[key] = string(kv.Value)
		}
	}
	return seen
}

// Put writes a key at a new revision, and returns that revision.
func (m *Store) Put(key, value string, lease int64) int64 {
	return m.Change(&pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte(value), Lease: lease}}})
}

// Delete deletes keys in one revision.
func (m *Store) Delete(keys ...string) int64 {
	var ops []*pb.RequestOp
	for _, key := range keys {
		ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key)}}})
	}
	return m.Change(ops...)
}

// Change executes operations in one revision.
func (m *Store) Change(ops ...*pb.RequestOp) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	resp, _ := m.txn(&pb.TxnRequest{Success: ops})
	return resp.Header.Revision
}

// Leases implements history.Store.
func (m *Store) Leases(context.Context) (map[int64]struct{}, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.Lives), nil
}

// Read implements history.Store.
func (m *Store) Read(ctx context.Context, start, end []byte, revision int64) iter.Seq2[*mvccpb.KeyValue, error] {
	return func(yield func(*mvccpb.KeyValue, error) bool) {
		m.mu.Lock()
		at := m.States[revision]
		m.mu.Unlock()
		for _, key := range slices.Sorted(maps.Keys(at)) {
			if keyspace.UserSpan(start, end).Contains(keyspace.User([]byte(key))) && !yield(at[key], ctx.Err()) {
				return
			}
		}
	}
}

// Txn implements history.Store.
func (m *Store) Txn(ctx context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error) {
	writes := len(req.Compare) > 0
	if writes && m.Before != nil {
		if err := m.Before(); err != nil {
			return nil, err
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	resp, err := m.txn(req)
	if err == nil && writes && resp.Succeeded {
		m.undone[resp.Header.Revision] = true
		if m.After != nil {
			err = m.After()
		}
	}
	if err != nil {
		return nil, err
	}
	return resp, ctx.Err()
}

// LastVersion implements history.Store.
func (m *Store) LastVersion(_ context.Context, key []byte, revision int64) (*kvdpb.HistoryVersion, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for at := cmp.Or(revision, int64(len(m.States)-1)); at > 0; at-- {
		if kv := m.States[at][string(key)]; kv != m.States[at-1][string(key)] {
			v := &kvdpb.HistoryVersion{Moment: &kvdpb.HistoryMoment{Revision: at}, Deleted: kv == nil, Value: kv.GetValue(), Writer: &kvdpb.HistoryWriter{}}
			if m.undone[at] {
				v.Writer.Cause = kvdpb.HistoryWriter_UNDO
			}
			return v, nil
		}
	}
	return nil, nil
}

func (m *Store) txn(req *pb.TxnRequest) (*pb.TxnResponse, error) {
	now := m.States[len(m.States)-1]
	resp := &pb.TxnResponse{Succeeded: true, Header: &pb.ResponseHeader{}}
	ops := req.Success
	for _, c := range req.Compare {
		if now[string(c.Key)].GetModRevision() != c.GetModRevision() {
			resp.Succeeded, ops = false, req.Failure
			break
		}
	}
	next, revision, written := maps.Clone(now), int64(len(m.States)), 0
	for _, op := range ops {
		answer := &pb.ResponseOp{}
		switch o := op.Request.(type) {
		case *pb.RequestOp_RequestPut:
			put := o.RequestPut
			if _, lives := m.Lives[put.Lease]; put.Lease != 0 && !lives {
				return nil, rpctypes.ErrGRPCLeaseNotFound
			}
			created := cmp.Or(now[string(put.Key)].GetCreateRevision(), revision)
			next[string(put.Key)] = &mvccpb.KeyValue{
				Key: put.Key, Value: bytes.Clone(put.Value), Lease: put.Lease, CreateRevision: created, ModRevision: revision,
			}
			written++
		case *pb.RequestOp_RequestDeleteRange:
			if key := string(o.RequestDeleteRange.Key); next[key] != nil {
				delete(next, key)
				written++
			}
		case *pb.RequestOp_RequestRange:
			found := &pb.RangeResponse{}
			if kv := now[string(o.RequestRange.Key)]; kv != nil {
				found.Kvs = append(found.Kvs, kv)
			}
			answer.Response = &pb.ResponseOp_ResponseRange{ResponseRange: found}
		}
		resp.Responses = append(resp.Responses, answer)
	}
	if written > 0 {
		m.States = append(m.States, next)
		m.Writes[revision] = written
	}
	resp.Header.Revision = int64(len(m.States) - 1)
	return resp, nil
}
