package source

import (
	"errors"
	"fmt"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/procedure/migrate/internal/retry"
)

// Config says what to read.
type Config struct {
	// Client is connected to the source. It stays the caller's. Its user needs the role root where
	// the source has auth on.
	Client *clientv3.Client
	// Key and RangeEnd choose keys as in any request of etcd; both empty mean all keys.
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
	// Logger may be nil.
	Logger *zap.Logger
}

// Source reads one cluster. It is safe for concurrent use.
type Source struct {
	cfg     Config
	key     []byte
	end     []byte
	cluster atomic.Uint64
	retrier retry.Retrier
	// spanKeys is how many keys Span asks for, by the size of those that came before.
	spanKeys atomic.Int64
	// messageBytes is the constant, but in tests.
	messageBytes int
}

// Open makes a Source. It sends nothing.
func Open(cfg Config) (*Source, error) {
	if cfg.Client == nil {
		return nil, errors.New("source: no client given")
	}
	s := &Source{
		cfg: cfg, key: cfg.Key, end: cfg.RangeEnd, messageBytes: messageBytes,
		retrier: retry.Retrier{Server: "the source", OnTrouble: cfg.OnTrouble, Logger: cfg.Logger},
	}
	if len(s.key) == 0 {
		s.key = []byte{0}
		if len(s.end) == 0 {
			s.end = []byte{0}
		}
	}
	s.cluster.Store(cfg.ClusterID)
	return s, nil
}

// CompactedError means that the source has thrown away history that was still needed. The copy has
// to begin again at State.
type CompactedError struct {
	// Needed is the first revision that was to be read; Compacted the first one that still can be.
	// It is 0 where the source did not say.
	Needed, Compacted int64
}

func (e *CompactedError) Error() string {
	text := fmt.Sprintf("the source has compacted revision %d, which was still needed", e.Needed)
	if e.Compacted > 0 {
		text += fmt.Sprintf(" (its history begins at %d)", e.Compacted)
	}
	return text + ": the copy must restart"
}

// OtherClusterError means that another cluster answers at the endpoints than before.
type OtherClusterError struct{ Want, Got uint64 }

func (e *OtherClusterError) Error() string {
	return fmt.Sprintf("the source's endpoints now belong to cluster %x, but previously belonged to cluster %x", e.Got, e.Want)
}

// errBehind means that a member has not reached a revision yet.
var errBehind = errors.New("the queried member has not reached that revision yet")

// same checks whether an answer is from the cluster that answered first.
func (s *Source) same(header *etcdserverpb.ResponseHeader) error {
	got := header.GetClusterId()
	if got == 0 || s.cluster.CompareAndSwap(0, got) {
		return nil
	}
	if want := s.cluster.Load(); want != got {
		return retry.Final(&OtherClusterError{Want: want, Got: got})
	}
	return nil
}
