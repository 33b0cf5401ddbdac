package source

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// State summarizes the source at one revision.
type State struct {
	// Revision is the source's current revision. It covers every write that was committed before
	// the call.
	Revision int64
	// Keys is the number of keys at that revision.
	Keys int64
	// ClusterID is the source's cluster ID. Pass it as Config.ClusterID when resuming an
	// interrupted copy.
	ClusterID uint64
}

// State returns the source's revision and number of keys, with a linearizable read.
func (s *Source) State(ctx context.Context) (*State, error) {
	var state *State
	err := s.retrier.Do(ctx, "reading the revision", func(ctx context.Context) error {
		resp, err := s.kv().Range(ctx, &etcdserverpb.RangeRequest{Key: s.key, RangeEnd: s.end, CountOnly: true})
		if err != nil {
			return err
		}
		state = &State{Revision: resp.Header.GetRevision(), Keys: resp.Count, ClusterID: resp.Header.GetClusterId()}
		return s.same(resp.Header)
	})
	return state, err
}

// Revision returns the source's revision, with a linearizable read.
func (s *Source) Revision(ctx context.Context) (revision int64, err error) {
	err = s.retrier.Do(ctx, "reading the revision", func(ctx context.Context) (err error) {
		revision, err = s.now(ctx)
		return err
	})
	return revision, err
}

// now reads the source's current revision, like Source.Revision but without retries.
func (s *Source) now(ctx context.Context) (int64, error) {
	resp, err := s.kv().Range(ctx, &etcdserverpb.RangeRequest{Key: s.key, CountOnly: true})
	if err != nil {
		return 0, err
	}
	return resp.Header.GetRevision(), s.same(resp.Header)
}

func (s *Source) kv() etcdserverpb.KVClient {
	return etcdserverpb.NewKVClient(s.conn())
}

const (
	// pageBytes is the target size of one page of keys. Small pages are expensive, because etcd
	// counts all remaining keys of the range for every Range request.
	pageBytes = 4 << 20
	// maxPageBytes limits the size of a page that has more than one key.
	maxPageBytes  = 32 << 20
	firstPageKeys = 256
	maxPageKeys   = 32 << 10
)

// Keys passes the keys at a revision to fn, in key order and page by page. To resume an earlier
// call, pass the last key received as the parameter "after"; only greater keys are then read. If
// that parameter is empty, Keys starts at the first key. fn may keep the page.
func (s *Source) Keys(ctx context.Context, revision int64, after []byte, fn func(page []*mvccpb.KeyValue) error) error {
	from := s.key
	if len(after) > 0 {
		from = next(after)
	}
	if len(s.end) == 0 && len(after) > 0 {
		return nil // the Source covers a single key, which was already read
	}
	for limit := int64(firstPageKeys); ; {
		resp, err := s.page(ctx, revision, from, s.end, &limit)
		if err != nil {
			return err
		}
		if len(resp.Kvs) > 0 {
			if err := fn(resp.Kvs); err != nil {
				return err
			}
			from = next(resp.Kvs[len(resp.Kvs)-1].Key)
		}
		if !resp.More || len(resp.Kvs) == 0 {
			return nil
		}
	}
}

// Span returns the keys in the range (after, last] at a revision, in key order. If last is empty,
// it returns one page of keys instead. more reports whether more keys follow.
func (s *Source) Span(ctx context.Context, revision int64, after, last []byte) (kvs []*mvccpb.KeyValue, more bool, err error) {
	from, end, limit := s.key, s.end, max(s.spanKeys.Load(), firstPageKeys)
	defer func() { s.spanKeys.Store(limit) }()
	if len(after) > 0 {
		from = next(after)
	}
	if len(last) > 0 {
		end = next(last)
	}
	for {
		resp, err := s.page(ctx, revision, from, end, &limit)
		if err != nil {
			return nil, false, err
		}
		kvs = append(kvs, resp.Kvs...)
		if len(last) == 0 || !resp.More || len(resp.Kvs) == 0 {
			return kvs, resp.More, nil
		}
		from = next(kvs[len(kvs)-1].Key)
	}
}

// Get reads one key at a revision. It returns nil if the key did not exist.
func (s *Source) Get(ctx context.Context, revision int64, key []byte) (*mvccpb.KeyValue, error) {
	resp, err := s.page(ctx, revision, key, nil, new(int64(1)))
	if err != nil || len(resp.Kvs) == 0 {
		return nil, err
	}
	return resp.Kvs[0], nil
}

// Count returns the number of keys at a revision.
func (s *Source) Count(ctx context.Context, revision int64) (count int64, err error) {
	err = s.retrier.Do(ctx, "counting keys", func(ctx context.Context) error {
		resp, err := s.kv().Range(ctx, &etcdserverpb.RangeRequest{Key: s.key, RangeEnd: s.end, Revision: revision, CountOnly: true})
		if err != nil {
			return err
		}
		count = resp.Count
		return s.same(resp.Header)
	})
	return count, err
}

// next returns the smallest key that sorts after key.
func next(key []byte) []byte { return append(bytes.Clone(key), 0) }

// page reads up to limit keys, and adjusts limit for the next page.
func (s *Source) page(ctx context.Context, revision int64, from, end []byte, limit *int64) (page *etcdserverpb.RangeResponse, err error) {
	err = s.retrier.Do(ctx, "reading keys", func(ctx context.Context) error {
		for {
			most := maxPageBytes
			if *limit == 1 {
				most = math.MaxInt32
			}
			resp, err := s.kv().Range(ctx, &etcdserverpb.RangeRequest{
				Key: from, RangeEnd: end, Revision: revision, Limit: *limit, Serializable: true,
			}, grpc.MaxCallRecvMsgSize(most))
			if s.cfg.Retained && IsError(err, rpctypes.ErrGRPCCompacted) {
				resp, err = s.retainedPage(ctx, &kvdpb.HistoryRangeRequest{Key: from, RangeEnd: end, Revision: revision, Limit: *limit})
			}
			switch {
			case CodeOf(err) == codes.ResourceExhausted && *limit > 1:
				*limit = max(1, *limit/8)
				continue
			case IsError(err, rpctypes.ErrGRPCCompacted):
				return Final(&CompactedError{Needed: revision})
			case IsError(err, rpctypes.ErrGRPCFutureRev):
				return errBehind
			case err != nil:
				return err
			}
			if err := s.same(resp.Header); err != nil {
				return err
			}
			page = resp
			*limit = fitting(resp.Kvs, *limit)
			return nil
		}
	})
	return page, err
}

// fitting returns how many keys to request in the next page, so that the page has about pageBytes
// bytes. It estimates the size of a key and its value from kvs, the previous page. The result is at
// most four times the previous limit, because later values may be larger.
func fitting(kvs []*mvccpb.KeyValue, limit int64) int64 {
	size := 0
	for _, kv := range kvs {
		size += len(kv.Key) + len(kv.Value) + 32
	}
	if size == 0 {
		return limit
	}
	return max(1, min(int64(len(kvs))*pageBytes/int64(size), 4*limit, maxPageKeys))
}

// errSilentWatch means that a watch was canceled without a compaction revision.
var errSilentWatch = errors.New("the source did not report its oldest revision")

// Beginning returns the source's oldest readable revision: that of its last compaction, or 1.
func (s *Source) Beginning(ctx context.Context) (revision int64, err error) {
	err = s.retrier.Do(ctx, "reading the oldest revision", func(ctx context.Context) error {
		resp, err := s.kv().Range(ctx, &etcdserverpb.RangeRequest{Key: s.key, Revision: 1, CountOnly: true})
		switch {
		case err == nil:
			revision = 1
			return s.same(resp.Header)
		case !IsError(err, rpctypes.ErrGRPCCompacted):
			return err
		}
		revision, err = s.compacted(ctx)
		return err
	})
	return revision, err
}

// compacted returns the compaction revision. etcd reports it only when it cancels a watch that
// starts below it.
func (s *Source) compacted(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := etcdserverpb.NewWatchClient(s.conn()).Watch(ctx)
	if err != nil {
		return 0, err
	}
	if _, err := openWatches(stream, &etcdserverpb.WatchCreateRequest{Key: s.key, StartRevision: 1}); err != nil {
		return 0, err
	}
	for {
		resp, err := stream.Recv()
		switch {
		case err != nil:
			return 0, err
		case resp.CompactRevision > 0:
			return resp.CompactRevision, nil
		case resp.Canceled:
			return 0, errSilentWatch
		}
	}
}

// retainedPage reads a page of keys through kvd's History API. That API can read revisions that
// etcd's API already reports as compacted.
func (s *Source) retainedPage(ctx context.Context, req *kvdpb.HistoryRangeRequest) (*etcdserverpb.RangeResponse, error) {
	stream, err := kvdpb.NewHistoryClient(s.conn()).Range(ctx, req)
	page := &etcdserverpb.RangeResponse{}
	for err == nil {
		var part *kvdpb.HistoryRangeResponse
		if part, err = stream.Recv(); errors.Is(err, io.EOF) {
			return page, nil
		}
		page.More = part.GetMore()
		for _, kv := range part.GetKvs() {
			page.Kvs = append(page.Kvs, &mvccpb.KeyValue{
				Key: kv.Key, Value: kv.Value, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
			})
		}
	}
	// A user without the root role cannot read compacted revisions.
	if code := CodeOf(err); code == codes.Unimplemented || code == codes.PermissionDenied {
		return nil, rpctypes.ErrGRPCCompacted
	}
	return nil, err
}
