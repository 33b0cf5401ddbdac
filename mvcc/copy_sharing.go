package mvcc

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/diskfs"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Shards that share blob files on the sender (sharing.go) also share them on the receiver: a copy
// links to the files that arrived with its siblings. The first shard to arrive sees the values of
// the others as garbage. It must not rewrite those files while the other copies can still use them.

// siblingTimeout is how long a copied store keeps the values of other shards after the last copy of
// its cluster has looked for a file.
const siblingTimeout = time.Minute

// storeCopies is what the copies of other stores need to know about a store.
type storeCopies struct {
	// sending is the number of checkpoints that are being sent.
	sending atomic.Int32
	// arriving is the index of the last copy that was staged, or 0.
	arriving atomic.Uint64
	// keepUntil is set while the store keeps its blob files unchanged for its siblings.
	keepUntil atomic.Pointer[time.Time]
}

func (c *storeCopies) expectSiblings() {
	until := time.Now().Add(siblingTimeout)
	c.keepUntil.Store(&until)
}

func (c *storeCopies) expectsSiblings() bool { return c.keepUntil.Load() != nil }

// awaitsSiblings reports whether a copied store must still keep its blob files. When that ends, it
// finds out which files are shared, as after a restart. Only the background goroutine calls it.
func (g *generation) awaitsSiblings(now time.Time) bool {
	s, until := g.store, g.store.copies.keepUntil.Load()
	if until == nil {
		return false
	}
	if now.Before(*until) && !g.garbage.requested.Load() && !g.shortOfSpace() {
		return true
	}
	g.resumeSharing(blobChargesIn(s.engine.fs, s.engine.fs.PathJoin(s.dir, g.name)), g.db.Metrics())
	s.copies.keepUntil.Store(nil)
	return false
}

// siblingSends reports whether a store of the same cluster has a checkpoint. Its links distort the
// stores' portions of the shared files, and rewriting those files would free nothing.
func (s *Store) siblingSends() bool {
	fs := s.engine.fs
	return slices.ContainsFunc(s.engine.stores(), func(other *Store) bool {
		return other.copies.sending.Load() > 0 && fs.PathDir(other.dir) == fs.PathDir(s.dir)
	})
}

// mustFreeOwnFiles reports whether the disk is short of space, and the store's unshared blob files
// are larger than all values that it needs. No checkpoint links to those files, so copying the
// values frees space even while a sibling is sent. A busy leader may never stop sending.
func (g *generation) mustFreeOwnFiles() bool {
	fs := g.store.engine.fs
	return g.shortOfSpace() && blobChargesIn(fs, fs.PathJoin(g.store.dir, g.name)).private > g.liveBlobBytes(g.db.Metrics())
}

// dirsThatMayHave implements transfer.Staging.Elsewhere. Files are never shared between clusters,
// whose stores are in different directories.
func (s *Store) dirsThatMayHave(f *kvdpb.CopyFile) (dirs []string) {
	if !diskfs.IsImmutable(f.Name) {
		return nil
	}
	fs := s.engine.fs
	parent := fs.PathDir(s.dir)
	for _, other := range s.engine.stores() {
		g := other.current.Load()
		if g == nil || fs.PathDir(other.dir) != parent {
			continue
		}
		if other.copies.expectsSiblings() {
			other.copies.expectSiblings()
		} else if other != s && !f.Shared {
			continue
		}
		// Follow the order in which a copy is renamed, so that a concurrent rename hides no file.
		if index := other.copies.arriving.Load(); other != s && index > g.published.Load().applied {
			dirs = append(dirs, fs.PathJoin(other.dir, stagingDir), fs.PathJoin(other.dir, copyName(index)))
		}
		dirs = append(dirs, fs.PathJoin(other.dir, g.name))
	}
	return dirs
}
