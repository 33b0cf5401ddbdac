package api

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// slowPerSecond is the maximum number of slow request warnings per second, so that logging does
	// not add to an overload.
	slowPerSecond = 10
	// contentBytes limits the logged content of a request.
	contentBytes = 512
	// maxKeyBytes limits the length of each key in the list of slow requests.
	maxKeyBytes = 256
)

// slowLog logs requests that take longer than --warning-unary-request-duration. At the debug level,
// it logs all requests.
type slowLog struct {
	log *zap.Logger
	// after is the duration above which a request is logged as slow. 0 disables the warnings.
	after time.Duration
	// recent keeps the slowest recent requests, and user returns the user of a request.
	recent *logging.SlowestList[*kvdpb.SlowRequest]
	user   func(ctx context.Context) string
	// These fields limit the rate of warnings. The field second is the current Unix time in
	// seconds, and count is the number of warnings within that second. omitted is the number of
	// warnings suppressed since the last logged one.
	second, count, omitted atomic.Int64
}

// slowCall is a unary request that has ended.
type slowCall struct {
	method *methodStats
	began  time.Time
	took   time.Duration
	// req is nil, and the sizes are zero, for services other than KV.
	req                         proto.Message
	requestBytes, responseBytes int
	err                         error
	by                          execution
}

// execution says which shard and member executed a single-shard request, and at which revision.
// Unknown values are 0.
type execution struct {
	shard, member uint64
	revision      int64
	// limited is how long the request waited for rate limits, which does not count as slow.
	limited time.Duration
}

func (l *slowLog) done(ctx context.Context, c slowCall) {
	if now := c.began.Add(c.took); l.recent.Wants(c.took, now) {
		l.recent.Add(logging.SlowestEntry[*kvdpb.SlowRequest]{At: now, Took: c.took, What: l.describe(ctx, c)})
	}
	level := zap.DebugLevel
	if l.after > 0 && c.took > l.after {
		level = zap.WarnLevel
	}
	if !l.log.Core().Enabled(level) || (level == zap.WarnLevel && !l.admit(c.began.Add(c.took).Unix())) {
		return
	}
	remote := "No remote client info."
	if p, ok := peer.FromContext(ctx); ok && p.Addr != nil { // a member's own calls have no address
		remote = p.Addr.String()
	}
	fields := []zap.Field{
		zap.Time("start time", c.began), zap.Duration("time spent", c.took), zap.String("remote", remote),
		zap.String("response type", c.method.full()),
		zap.Int("request size", c.requestBytes), zap.Int("response size", c.responseBytes), zap.String("request content", content(c.req)),
	}
	if c.err != nil {
		fields = append(fields, zap.Error(c.err))
	}
	if level == zap.WarnLevel {
		fields = append(fields, zap.Int64("omitted", l.omitted.Swap(0)))
	}
	l.log.Log(level, "request stats", fields...)
}

// content formats a request without its values, which may be secret.
func content(req proto.Message) string {
	var text string
	switch r := req.(type) {
	case *pb.PutRequest:
		text = pb.NewLoggablePutRequest(r).String()
	case *pb.TxnRequest:
		text = pb.NewLoggableTxnRequest(r).String()
	case fmt.Stringer:
		text = r.String()
	}
	if len(text) > contentBytes {
		text = text[:contentBytes] + "…"
	}
	return text
}

func (l *slowLog) admit(second int64) bool {
	if old := l.second.Load(); old != second && l.second.CompareAndSwap(old, second) {
		l.count.Store(0)
	}
	if l.count.Add(1) > slowPerSecond {
		l.omitted.Add(1)
		return false
	}
	return true
}

// describe summarizes a slow request without its values.
func (l *slowLog) describe(ctx context.Context, c slowCall) *kvdpb.SlowRequest {
	s := &kvdpb.SlowRequest{
		Method: strings.TrimPrefix(c.method.full(), "/"+kvServiceName+"/"), Seconds: c.took.Seconds(),
		RequestBytes: int64(c.requestBytes), ResponseBytes: int64(c.responseBytes),
		Shard: c.by.shard, OwnerMemberId: c.by.member, Revision: c.by.revision,
	}
	s.Key, s.RangeEnd = truncateKey(admission.FirstKey(c.req)), truncateKey(rangeEnd(c.req))
	s.Client = usage.Remote(ctx)
	if l.user != nil {
		s.User = l.user(ctx)
	}
	if c.err != nil {
		s.Error = strings.ToValidUTF8(status.Convert(c.err).Message(), "�")
	}
	return s
}

// truncateKey copies the start of a key, because the request's memory is reused.
func truncateKey(key []byte) []byte { return append([]byte(nil), key[:min(len(key), maxKeyBytes)]...) }

func rangeEnd(req proto.Message) []byte {
	switch m := req.(type) {
	case *pb.RangeRequest:
		return m.RangeEnd
	case *pb.DeleteRangeRequest:
		return m.RangeEnd
	}
	return nil
}
