package history

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// KeyReader has the signature of Store.Read. It reports a revision that it does not have as
// rpctypes.ErrGRPCCompacted.
type KeyReader func(ctx context.Context, key, end []byte, revision int64) iter.Seq2[*mvccpb.KeyValue, error]

// Copy is a history of an etcd under the same revision numbers: a standby, or a standby's backup.
type Copy struct {
	Read KeyReader
	// Newest is the last revision that the copy had when the undo began.
	Newest int64
	// Source is the cluster ID of the copy's source, or 0 if it is unknown.
	Source uint64
	// Backup makes an undo read from etcd whatever etcd still has, which is faster. With a standby,
	// an undo spares etcd instead.
	Backup bool
}

// Etcd is a Store that uses only etcd's API. Requests need Request.EtcdLimits.
type Etcd struct {
	Client *clientv3.Client
	Copy   Copy
}

// Read implements Store.
func (e *Etcd) Read(ctx context.Context, key, end []byte, revision int64) iter.Seq2[*mvccpb.KeyValue, error] {
	readers := []KeyReader{e.Copy.Read, ReaderOf(e.Client)}
	if e.Copy.Backup {
		readers[0], readers[1] = readers[1], readers[0]
	}
	return readFirst(ctx, readers, key, end, revision)
}

// readFirst uses the first reader that has the revision. If a compaction overtakes that reader, it
// continues with the next one.
func readFirst(ctx context.Context, readers []KeyReader, key, end []byte, revision int64) iter.Seq2[*mvccpb.KeyValue, error] {
	return func(yield func(*mvccpb.KeyValue, error) bool) {
		var last []byte
		for _, read := range readers {
			compacted := false
			for kv, err := range read(ctx, key, end, revision) {
				if compacted = errors.Is(err, rpctypes.ErrGRPCCompacted); compacted || err == nil && string(kv.Key) <= string(last) {
					continue
				}
				last = kv.GetKey()
				if !yield(kv, err) {
					return
				}
			}
			if !compacted {
				return
			}
		}
		yield(nil, fmt.Errorf("cannot read revision %d: the cluster has compacted it, and the history in --from does not have it", revision))
	}
}

// ReaderOf returns a reader of an etcd, or of a kvd together with its retained history.
func ReaderOf(client *clientv3.Client) KeyReader {
	return func(ctx context.Context, key, end []byte, revision int64) iter.Seq2[*mvccpb.KeyValue, error] {
		return func(yield func(*mvccpb.KeyValue, error) bool) {
			ctx, from, done := openSource(ctx, source.Config{Client: client, Key: key, RangeEnd: end, Retained: true})
			defer done()
			stopped := errors.New("stopped")
			err := from.Keys(ctx, revision, nil, func(page []*mvccpb.KeyValue) error {
				for _, kv := range page {
					if !yield(kv, nil) {
						return stopped
					}
				}
				return nil
			})
			if _, compacted := errors.AsType[*source.CompactedError](err); compacted {
				err = rpctypes.ErrGRPCCompacted
			}
			if err != nil && !errors.Is(err, stopped) {
				yield(nil, err)
			}
		}
	}
}

// StandbyReader is like ReaderOf, but does not wait for a revision that the standby lacks.
func StandbyReader(client *clientv3.Client) KeyReader {
	return func(ctx context.Context, key, end []byte, revision int64) iter.Seq2[*mvccpb.KeyValue, error] {
		attempt, cancel := context.WithTimeout(ctx, source.Attempt)
		defer cancel()
		reach, err := kvdpb.NewHistoryClient(client.ActiveConnection()).Reach(attempt, &kvdpb.HistoryReachRequest{})
		if err == nil && revision > reach.Newest.GetRevision() {
			return func(yield func(*mvccpb.KeyValue, error) bool) { yield(nil, rpctypes.ErrGRPCCompacted) }
		}
		return ReaderOf(client)(ctx, key, end, revision) // this retries, and reports a lasting failure
	}
}

// maxReadFailures is how many requests of one read may fail. The retries take about 10 seconds,
// which is enough for an election.
const maxReadFailures = 10

// openSource returns a Source, and a context that ends once too many of its requests have failed.
func openSource(ctx context.Context, cfg source.Config) (context.Context, *source.Source, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	failures := 0
	cfg.OnTrouble = func(error) {
		if failures++; failures == maxReadFailures {
			cancel(fmt.Errorf("%d requests to %s have failed", failures, cfg.Client.Endpoints()))
		}
	}
	return ctx, source.Open(cfg), func() { cancel(nil) }
}

// Txn implements Store.
func (e *Etcd) Txn(ctx context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	// An interruption waits for the response, so that the user learns what was written.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), source.Attempt)
	defer cancel()
	return pb.NewKVClient(e.Client.ActiveConnection()).Txn(ctx, req, grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(math.MaxInt32))
}

// Leases implements Store.
func (e *Etcd) Leases(ctx context.Context) (map[int64]struct{}, error) {
	ctx, from, done := openSource(ctx, source.Config{Client: e.Client})
	defer done()
	ids, err := from.LeaseIDs(ctx)
	live := make(map[int64]struct{}, len(ids))
	for _, id := range ids {
		live[id] = struct{}{}
	}
	return live, err
}

// LastVersion implements Store. etcd shows neither writers nor deletions. So a past version is
// reported as missing, and the question about a key that does not exist now fails.
func (e *Etcd) LastVersion(ctx context.Context, key []byte, revision int64) (*kvdpb.HistoryVersion, error) {
	if revision != 0 {
		return nil, nil
	}
	get := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key, KeysOnly: true}}}
	resp, err := e.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{get}})
	if err != nil {
		return nil, err
	}
	for _, r := range resp.Responses {
		for _, kv := range r.GetResponseRange().GetKvs() {
			return &kvdpb.HistoryVersion{Moment: &kvdpb.HistoryMoment{Revision: kv.ModRevision}}, nil
		}
	}
	return nil, fmt.Errorf("the response was lost, and etcd does not show whether %q was never written or has been deleted again", key)
}
