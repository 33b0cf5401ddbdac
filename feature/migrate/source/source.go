package source

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// Config configures a Source.
type Config struct {
	// Client is connected to the source, and the caller must close it. If authentication is
	// enabled, its user needs the root role.
	Client *clientv3.Client
	// Conn replaces Client for a Source that does not call Follow.
	Conn grpc.ClientConnInterface
	// Key and RangeEnd select keys as in an etcd range request. If both are empty, all keys are
	// read.
	Key, RangeEnd []byte
	// ClusterID, if not 0, is the only cluster that is accepted. Set it when resuming an earlier
	// copy.
	ClusterID uint64
	// Retained lets Follow and Keys read the history that a kvd source retains below its compaction
	// revision.
	Retained bool
	// OnTrouble, if set, is called for each failure that is retried. It may be called concurrently
	// and must not block.
	OnTrouble func(error)
	// ProgressInterval, if not 0, is how often Follow requests progress on an idle stream.
	ProgressInterval time.Duration
	// AwaitSnapshot, if set, blocks until a temporary snapshot may be downloaded. done is called
	// when the snapshot has been removed.
	AwaitSnapshot func(context.Context) (done func(), err error)
}

// Source reads one cluster. It is safe for concurrent use.
type Source struct {
	cfg     Config
	key     []byte
	end     []byte
	cluster atomic.Uint64
	retrier Retrier
	// spanKeys is the number of keys per page that Source.Span requests. It adapts to the size of
	// the keys and values read so far.
	spanKeys atomic.Int64
	// messageBytes is the maximum size of a watch response. It equals the constant messageBytes,
	// except in tests.
	messageBytes int
}

// Open returns a Source. It sends no request.
func Open(cfg Config) *Source {
	s := &Source{
		cfg: cfg, key: cfg.Key, end: cfg.RangeEnd, messageBytes: messageBytes,
		retrier: Retrier{OnTrouble: cfg.OnTrouble},
	}
	if len(s.key) == 0 {
		s.key = []byte{0}
		if len(s.end) == 0 {
			s.end = []byte{0}
		}
	}
	s.cluster.Store(cfg.ClusterID)
	return s
}

func (s *Source) conn() grpc.ClientConnInterface {
	if s.cfg.Conn != nil {
		return s.cfg.Conn
	}
	return s.cfg.Client.ActiveConnection()
}

// CompactedError means that the source has compacted history that was still needed. The caller must
// start its copy over, from the current revision that Source.State returns.
type CompactedError struct {
	// Needed is the first revision that was requested. Compacted is the oldest readable revision,
	// or 0 if the source did not report it.
	Needed, Compacted int64
}

func (e *CompactedError) Error() string {
	text := fmt.Sprintf("the source has compacted revision %d, which was still needed", e.Needed)
	if e.Compacted > 0 {
		text += fmt.Sprintf(" (its history begins at %d)", e.Compacted)
	}
	return text + ": the copy must restart"
}

// OtherClusterError means that the endpoints now belong to a different cluster.
type OtherClusterError struct{ Want, Got uint64 }

func (e *OtherClusterError) Error() string {
	return fmt.Sprintf("the source's endpoints now belong to cluster %x, but previously belonged to cluster %x", e.Got, e.Want)
}

// errBehind means that a member has not reached a revision yet.
var errBehind = errors.New("the queried member has not reached that revision yet")

// same returns an error if a response header is not from the expected cluster. The expected cluster
// is Config.ClusterID, or the cluster of the first response if that field is 0.
func (s *Source) same(header *etcdserverpb.ResponseHeader) error {
	got := header.GetClusterId()
	if got == 0 || s.cluster.CompareAndSwap(0, got) {
		return nil
	}
	if want := s.cluster.Load(); want != got {
		return Final(&OtherClusterError{Want: want, Got: got})
	}
	return nil
}
