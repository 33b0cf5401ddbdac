package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// maxFiles limits the snapshots that are being built or sent. Only one is built at a time, because
// building needs the most memory.
const maxFiles = 8

// Saver saves snapshots on one member. It is safe for concurrent use.
type Saver struct {
	cfg      Config
	files    chan struct{}
	building chan struct{}
}

// New returns a saver. It deletes the temporary files that an earlier process left in cfg.Dir.
func New(cfg Config) (*Saver, error) {
	if err := os.RemoveAll(cfg.Dir); err != nil {
		return nil, fmt.Errorf("backup: remove the files of an unfinished snapshot: %w", err)
	}
	return &Saver{cfg: cfg, files: make(chan struct{}, maxFiles), building: make(chan struct{}, 1)}, nil
}

// File is a snapshot that is ready to be sent.
type File struct {
	// Revision is the revision at which the snapshot is consistent.
	Revision int64
	// Size is in bytes, without the checksum.
	Size int64
	// Alone is set if the snapshot was saved without quorum, from the best surviving replicas.
	Alone bool
	// Gaps lists the key ranges in which such a snapshot may lack writes. It is nil otherwise.
	Gaps    *kvdpb.SnapshotGaps
	defect  string
	release func()

	// mu makes Close wait for a running WriteTo, which reads the temporary files in spool. stream
	// is nil after Close.
	mu     sync.Mutex
	stream *etcdfile.Stream
	spool  *spool
}

// Version returns the server's storage version, with a suffix if the file was saved without quorum.
func (f *File) Version() string { return storageVersion(f.Alone, f.defect) }

func storageVersion(alone bool, defect string) string {
	if alone {
		return etcdfile.StorageVersion + defect + noQuorumSuffix
	}
	return etcdfile.StorageVersion
}

// WriteTo writes the database to w, or stops when ctx ends. The caller must append the SHA-256
// checksum that ends a snapshot file.
func (f *File) WriteTo(ctx context.Context, w interface{ Write([]byte) (int, error) }) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stream == nil {
		return os.ErrClosed
	}
	return f.stream.WriteTo(ctx, w)
}

// Close removes the temporary files.
func (f *File) Close() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stream == nil {
		return nil
	}
	f.stream = nil
	err := f.spool.close()
	f.release()
	return err
}

// Begun is a snapshot in progress. Its revision has been chosen and its data is protected from
// compaction, but its file has not been built yet.
type Begun struct {
	saver   *Saver
	pinned  *pinned
	release func()
}

// Begin starts a snapshot at the current revision, by taking a fixed view of every shard. That
// needs a response from every shard's owner. ctx must not end before the file is built. Begin
// returns ResourceExhausted if too many snapshots are in progress.
func (s *Saver) Begin(ctx context.Context) (*Begun, error) {
	select {
	case s.files <- struct{}{}:
	default:
		return nil, status.Error(codes.ResourceExhausted, "kvd: too many snapshots are being saved on this member")
	}
	p, err := s.pinAll(ctx)
	if err != nil {
		<-s.files
		return nil, err
	}
	return &Begun{saver: s, pinned: p, release: sync.OnceFunc(func() { <-s.files })}, nil
}

// Version returns the storage version that the file will have; see File.Version.
func (b *Begun) Version() string { return storageVersion(b.pinned.alone, b.pinned.defect) }

// Build waits for earlier builds to finish and then builds the file. Call it exactly once.
func (b *Begun) Build(ctx context.Context) (*File, error) {
	defer b.pinned.close()
	f, err := b.saver.build(ctx, b.pinned)
	if err != nil {
		b.release()
		return nil, err
	}
	f.release = b.release
	return f, nil
}

// Save builds a snapshot of the whole store at the current revision. Concurrent saves are queued.
// It returns ResourceExhausted if the queue is full.
func (s *Saver) Save(ctx context.Context) (*File, error) {
	b, err := s.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return b.Build(ctx)
}

func (s *Saver) build(ctx context.Context, p *pinned) (*File, error) {
	select {
	case s.building <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	defer func() { <-s.building }()
	began := time.Now()
	if err := cmp.Or(s.checkSpace(ctx, p), s.makeDir()); err != nil {
		return nil, err
	}
	to := newSpool(s.cfg.Dir, spareSpace(s.cfg.SpareBytes), p.revision, p.compact)
	f := &File{Revision: p.revision, Alone: p.alone, Gaps: p.summarizeGaps(), defect: p.defect, spool: to}
	r := storeReader{Saver: s, pinned: p, leases: to.leases, row: func(_ uint64, it *item) error { return to.add(it) }}
	err := r.read(ctx)
	if err == nil {
		f.stream, err = etcdfile.NewStream(ctx, to, s.contents(p))
	}
	if err != nil {
		return nil, errors.Join(err, to.close())
	}
	f.Size = f.stream.Size()
	s.cfg.Logger.Info("built a snapshot", zap.Int64("revision", p.revision), zap.Int64("compact-revision", p.compact),
		zap.Int("shards", len(p.sources)), zap.Int64("bytes", f.Size), zap.Duration("took", time.Since(began)))
	return f, nil
}

func (s *Saver) makeDir() error {
	if err := os.MkdirAll(s.cfg.Dir, 0o700); err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	return nil
}

func (s *Saver) contents(p *pinned) *etcdfile.Contents {
	c := &etcdfile.Contents{
		CompactRevision: p.compact,
		ConsistentIndex: uint64(p.revision), Term: 1,
		Alarms: s.cfg.Alarms(),
		Auth:   AuthContents(p.auth),
	}
	for _, m := range p.view.Members {
		c.Members = append(c.Members, etcdfile.Member{ID: m.Id, Name: m.Name, PeerURLs: m.PeerUrls, ClientURLs: m.ClientUrls, IsLearner: m.Learner})
	}
	return c
}

// Cluster gives a Saver access to the rest of the cluster.
type Cluster interface {
	// Current gets the current revision from the sequencer; see ownership.Sequencer.
	Current(ctx context.Context) (ownership.Grant, error)
	// Barrier waits until this member has applied everything that the placement group had committed
	// at the time of the call.
	Barrier(ctx context.Context) error
	// View returns the cluster state that this member has applied.
	View() *clusterstate.View
	// Resolve asks each shard's owner for a Raft index at which all writes up to rev are applied.
	// It calls answer, from any goroutine, for each shard whose owner responds.
	Resolve(ctx context.Context, rev int64, shards []uint64, answer func(shard.Resolved))
	// Conn returns the gRPC connection for bulk transfers to a member.
	Conn(member uint64) (grpc.ClientConnInterface, error)
}

// Replicas are the replicas on this member.
type Replicas interface {
	// Replica returns the running replica of a shard; ok is false if there is none.
	Replica(shard uint64) (r *shard.Replica, ok bool)
	crossshard.Member
	// LogEnd and Unapplied are the methods of multiraft.Host, for the shards of this cluster.
	LogEnd(shard, replica, applied uint64) (term, index uint64, _ error)
	Unapplied(shard, replica, applied uint64, fn func(cmd []byte) error) error
	// Engine returns the engine of the replicas' stores.
	Engine() *mvcc.Engine
}

// Config configures a Saver.
type Config struct {
	// Member is this member's id.
	Member uint64
	// Dir holds temporary files. It must not be shared, because New deletes its contents.
	Dir      string
	Cluster  Cluster
	Replicas Replicas
	// Alone reports whether this member has lost the quorum, in which case it saves the best
	// surviving replicas.
	Alone func() bool
	// Connected lists the connected members, which the cluster state may lack. It may be nil.
	Connected func() []uint64
	// SpareBytes returns the disk space that temporary files may still use.
	SpareBytes func() int64
	// Alarms returns the active alarms.
	Alarms func() []*etcdserverpb.AlarmMember
	Logger *zap.Logger
}
