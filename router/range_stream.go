package router

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/eval"
)

// RangeStream serves a range in ascending key order, as a sequence of responses of about 512 KiB,
// all at one revision. Only the last response has Header, More and Count. The request must not ask
// for another sort order or have revision filters.
//
// A request with a sort target other than the key gets a single response. As in etcd, its result is
// sorted by that target even if the request sets no sort order.
func (r *Router) RangeStream(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
	if req.CountOnly || len(req.RangeEnd) == 0 || req.SortTarget != pb.RangeRequest_KEY {
		m, err := r.Range(ctx, req)
		if err != nil {
			return err
		}
		return send(m)
	}
	at, g, err := r.shardClient.readAt(ctx, req.Revision)
	if err != nil {
		return clientError(err)
	}
	return clientError(r.reads.streamAt(ctx, req, readPoint{at: at, reading: g.Reading}, g.First, send))
}

// noLimit converts an unset limit to math.MaxInt64.
func noLimit(limit int64) int64 {
	if limit <= 0 {
		return math.MaxInt64
	}
	return limit
}

// streamAt streams the keys of a range as of the revision p.at. The argument revision goes into the
// header of the last response.
func (r *reader) streamAt(ctx context.Context, req *pb.RangeRequest, p readPoint, revision int64, send func(*pb.RangeResponse) error) error {
	span, limit := keyspace.UserSpan(req.Key, req.RangeEnd), noLimit(req.Limit)
	var count int64
	// held is the latest batch of keys. It is sent only when the next batch arrives, because the
	// last batch must be sent together with the header.
	var held []*mvccpb.KeyValue
	end, err := r.scan(ctx, scanSpec{span: span, keysOnly: req.KeysOnly, limit: limit}, p, func(kvs []*mvccpb.KeyValue) error {
		count += int64(len(kvs))
		if held != nil {
			if err := send(&pb.RangeResponse{Kvs: held}); err != nil {
				return err
			}
		}
		held = kvs
		return nil
	})
	if err != nil {
		return err
	}
	last := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: revision}, Kvs: held, Count: count}
	if rest := (keyspace.Span{Start: end, End: span.End}); count >= limit && !rest.Empty() {
		n, err := r.count(ctx, rest, p)
		if err != nil {
			return err
		}
		last.Count += n
		last.More = n > 0
	}
	return send(last)
}

// scan reads a span shard by shard, and calls emit with chunks in key order (descending if
// spec.desc). It returns where it stopped: after the last key if it reached the limit, and
// otherwise at the end of the span. After a retryable error it resumes after the last emitted key.
func (r *reader) scan(ctx context.Context, spec scanSpec, p readPoint, emit func([]*mvccpb.KeyValue) error) (end []byte, err error) {
	f := r.shardClient.takeFlight()
	defer r.shardClient.putFlight(f)
	attempt := 0
	for !spec.span.Empty() && spec.limit != 0 {
		src, part, err := r.open(ctx, spec, p)
		for err == nil {
			var kvs []*mvccpb.KeyValue
			if kvs, err = src.next(ctx); err != nil {
				break
			}
			spec.passed(kvs)
			// The request timeout applies to each chunk, not to the whole scan.
			f.began, attempt = time.Now(), 0
			if err := emit(kvs); err != nil {
				src.close()
				return nil, err
			}
			f.began = time.Now()
		}
		if src != nil {
			src.close()
		}
		switch {
		case errors.Is(err, io.EOF):
			// This shard has no more keys in the span.
			if spec.limit == 0 {
				break
			}
			if spec.desc {
				spec.span.End = part.Start
			} else {
				spec.span.Start = part.End
			}
			continue
		case !mendable(err):
			return nil, err
		}
		if spec.limit == 0 {
			break
		}
		if err := r.shardClient.pause(ctx, f, r.shardClient.routes.lookup(spec.span.Start), attempt, err); err != nil {
			return nil, err
		}
		attempt++
	}
	if spec.desc {
		return spec.span.End, nil
	}
	return spec.span.Start, nil
}

// mendable reports whether a read that failed with err can be retried, later or on another replica.
func mendable(err error) bool {
	if errors.Is(err, ErrStaleView) || errors.Is(err, errSplit) || errors.Is(err, context.DeadlineExceeded) {
		return true
	}
	if st, ok := status.FromError(err); ok {
		// The code Canceled has two causes: the connection was closed because its member was
		// removed, or the client canceled the request. Retrying is harmless in the second case,
		// because the retry ends immediately.
		return st.Code() == codes.Unavailable || st.Code() == codes.Aborted || st.Code() == codes.Canceled
	}
	return judge(err) != final
}

// readBulk serves a range whose response is too large for a single reply frame. It streams the keys
// from the shard and builds the response on this member.
func (r *reader) readBulk(ctx context.Context, req *pb.RangeRequest, p readPoint) (*pb.RangeResponse, error) {
	// Read a single key as a range too, because scanReader.Get cannot be canceled.
	return eval.Range(ctx, &scanReader{r: r, p: p}, subRange(req, keyspace.UserSpan(req.Key, req.RangeEnd)), p.at)
}

// scanReader is an eval.Reader that streams keys from any shard at one revision.
type scanReader struct {
	r *reader
	p readPoint
}

func (s *scanReader) Range(ctx context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	spec := scanSpec{span: span, limit: noLimit(o.Limit), keysOnly: o.KeysOnly, desc: o.Desc}
	_, err := s.r.scan(ctx, spec, s.p, func(kvs []*mvccpb.KeyValue) error {
		for _, kv := range kvs {
			kv.Key = keyspace.User(kv.Key)
			if !fn(kv) {
				return errEnough
			}
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

var errEnough = errors.New("enough")

func (s *scanReader) Count(ctx context.Context, span keyspace.Span, _ int64) (int64, error) {
	return s.r.count(ctx, span, s.p)
}

func (s *scanReader) Get(key []byte, _ int64) (kv *mvccpb.KeyValue, err error) {
	err = s.Range(context.Background(), keyspace.Key(key), mvcc.RangeOptions{}, func(found *mvccpb.KeyValue) bool {
		if bytes.Equal(found.Key, key) {
			kv = found
		}
		return false
	})
	return kv, err
}

func (s *scanReader) Head(key []byte) (mvcc.Head, error) {
	kv, err := s.Get(key, 0)
	if kv == nil || err != nil {
		return mvcc.Head{}, err
	}
	return mvcc.Head{Create: kv.CreateRevision, Mod: kv.ModRevision, Version: kv.Version, Lease: kv.Lease, Exists: true}, nil
}
