package source

import (
	"errors"
	"fmt"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/cmd/internal/migrate/internal/patience"
)

// Config says what to read.
type Config struct {
	// Client is connected to the source. It stays the caller's. Its user needs the role root where
	// the source has auth on.
	Client *clientv3.Client
	// Key and RangeEnd choose keys as in any request of etcd; both empty mean all keys.
	Key, RangeEnd []byte
	// ClusterID, if it is not 0, is the only cluster that may answer. Whoever goes on with an
	// earlier copy gives the one that it was made of.
	ClusterID uint64
	// OnTrouble, if there is one, is told each time when something failed that is tried again. It
	// is called from several goroutines and must not block.
	OnTrouble func(error)
	// Logger may be nil.
	Logger *zap.Logger
}

// Source reads one cluster. It is safe for concurrent use.
type Source struct {
	cfg      Config
	key      []byte
	end      []byte
	cluster  atomic.Uint64
	patience patience.Patience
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
		patience: patience.Patience{Server: "the source", OnTrouble: cfg.OnTrouble, Logger: cfg.Logger},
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

// CompactedError tells that the source has thrown away history that was still needed. The copy has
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

// OtherClusterError tells that another cluster answers at the endpoints than before.
type OtherClusterError struct{ Want, Got uint64 }

func (e *OtherClusterError) Error() string {
	return fmt.Sprintf("the source's endpoints now belong to cluster %x, but previously belonged to cluster %x", e.Got, e.Want)
}

// errBehind tells that a member has not reached a revision yet.
var errBehind = errors.New("the queried member has not reached that revision yet")

// same looks whether an answer is from the cluster that answered first.
func (s *Source) same(header *etcdserverpb.ResponseHeader) error {
	got := header.GetClusterId()
	if got == 0 || s.cluster.CompareAndSwap(0, got) {
		return nil
	}
	if want := s.cluster.Load(); want != got {
		return final(&OtherClusterError{Want: want, Got: got})
	}
	return nil
}

// final marks an error after which the source cannot be read on.
func final(err error) error { return patience.Final(err) }
