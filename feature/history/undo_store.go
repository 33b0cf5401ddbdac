package history

import (
	"context"
	"iter"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// callerStore accesses the cluster with the permissions of the caller. They are checked at every
// step, so revoking a permission ends the undo.
type callerStore struct {
	*undoServer
	// key and end are the range of the keys that the undo may change. end is nil for one key.
	key, end []byte
}

// permitted calls the function do only if the caller may read and write the whole key range. more
// is an additional permission check, and may be nil.
func (s *callerStore) permitted(ctx context.Context, more auth.Check, do func(context.Context) error) error {
	return s.admit.Auth.Run(ctx, func(c *auth.Caller) error {
		err := c.Read(s.key, s.end)
		if err == nil {
			err = c.Write(s.key, s.end)
		}
		if err == nil && more != nil {
			err = more(c)
		}
		return err
	}, do)
}

// Read implements Store.
func (s *callerStore) Read(ctx context.Context, start, end []byte, revision int64) iter.Seq2[*mvccpb.KeyValue, error] {
	return func(yield func(*mvccpb.KeyValue, error) bool) {
		for key := start; key != nil; {
			var page *router.PastPage
			err := s.permitted(ctx, nil, func(ctx context.Context) (err error) {
				bill, err := s.admit.Limit(ctx, &pb.RangeRequest{Key: key}, 0, rateLimitTimeout)
				if err != nil {
					return err
				}
				query := router.PastQuery{Key: key, RangeEnd: end, Revision: revision}
				if page, err = s.router.ReadPast(s.admit.ForHistory(ctx), query); err != nil {
					return err
				}
				for _, kv := range page.Kvs {
					admission.ChargeResponse(bill, kv)
				}
				return nil
			})
			if err != nil {
				yield(nil, err)
				return
			}
			for _, kv := range page.Kvs {
				if !yield(kv, nil) {
					return
				}
			}
			key = page.Next
		}
	}
}

// LastVersion implements Store.
func (s *callerStore) LastVersion(ctx context.Context, key []byte, revision int64) (last *kvdpb.HistoryVersion, err error) {
	req := &kvdpb.HistoryVersionsRequest{Key: key, Limit: 1}
	if revision > 0 {
		req.Before = revision + 1
	}
	err = s.permitted(ctx, nil, func(ctx context.Context) error {
		resp, err := s.router.Versions(s.admit.ForHistory(ctx), req)
		if len(resp.GetVersions()) > 0 {
			last = resp.Versions[0]
		}
		return err
	})
	return last, err
}

// Txn implements Store.
func (s *callerStore) Txn(ctx context.Context, req *pb.TxnRequest) (resp *pb.TxnResponse, err error) {
	if err := s.admit.CheckAlarms(ctx, req, proto.Size(req)); err != nil {
		return nil, err
	}
	err = s.permitted(ctx, s.txnCheck(ctx, req), func(ctx context.Context) error {
		if _, err = s.admit.Limit(ctx, req, 0, rateLimitTimeout); err != nil {
			return err
		}
		resp, err = s.router.Txn(writers.As(ctx, writers.Writer{Cause: kvdpb.HistoryWriter_UNDO}), req)
		return err
	})
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// txnCheck returns the permission check for one of the undo's transactions, which is the same as
// for a client's transaction. Many keys share a lease, so the keys attached to each lease are
// looked up only once.
func (s *callerStore) txnCheck(ctx context.Context, req *pb.TxnRequest) auth.Check {
	return func(c *auth.Caller) error {
		keys := s.admit.Auth.KeysOf(ctx)
		if keys == nil {
			return c.KV(req, nil)
		}
		known := map[int64][][]byte{}
		return c.KV(req, func(lease int64) ([][]byte, error) {
			if attached, ok := known[lease]; ok {
				return attached, nil
			}
			attached, err := keys(lease)
			if err == nil {
				known[lease] = attached
			}
			return attached, err
		})
	}
}

// Leases implements Store.
func (s *callerStore) Leases(ctx context.Context) (map[int64]struct{}, error) {
	all, _, err := s.leases.List(ctx)
	if err != nil {
		return nil, err
	}
	ids := make(map[int64]struct{}, len(all))
	for _, l := range all {
		ids[l.ID] = struct{}{}
	}
	return ids, nil
}
