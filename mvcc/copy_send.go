package mvcc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/transfer"
)

// sendPrefix begins the name of a checkpoint that is being sent. Open deletes such directories like
// any other unused generation.
const sendPrefix = generationPrefix + "send-"

// copiedFile matches the files that make up a copy. Pebble's log is always empty. Its options file
// has no checksum, and is written again by the receiver.
var copiedFile = regexp.MustCompile(
	`^(\d{1,20}\.(sst|blob)|(marker\.manifest\.\d{1,20}\.)?MANIFEST-\d{1,20}|marker\.format-version\.\d{1,20}\.\d{1,20})$`)

// copier implements transfer.Store.
type copier struct{ s *Store }

// Copies returns the means to copy the store's files to another member, and to replace the store
// with such a copy.
func (s *Store) Copies() transfer.Store { return copier{s} }

// Checkpoint implements transfer.Store. A corrupt store is not sent as files. Its rows may still be
// readable, if the corruption is in data that is no longer used.
func (c copier) Checkpoint() *transfer.Checkpoint {
	if c.s.Damage() != nil {
		return nil
	}
	cp, err := c.s.checkpointToSend()
	if err != nil {
		c.s.engine.log.Warn("could not take a checkpoint; sending the replica as rows", zap.String("dir", c.s.dir), zap.Error(err))
	}
	return cp
}

func (s *Store) checkpointToSend() (*transfer.Checkpoint, error) {
	g, err := s.acquire()
	if err != nil {
		return nil, err
	}
	defer g.release()
	if err := g.files.CheckSizes(); err != nil {
		return nil, err
	}
	flushed, err := s.startFlush(g)
	if err != nil {
		return nil, err
	}
	// The directory stays under construction, so nothing in it is ever synced.
	fs := s.engine.fs
	dir := fs.PathJoin(s.dir, fmt.Sprint(sendPrefix, s.engine.checkpoints.Add(1)))
	cp := &transfer.Checkpoint{FS: fs.FS, Dir: fs.PathJoin(dir+partialSuffix, firstGeneration), Index: g.published.Load().applied}
	s.copies.sending.Add(1)
	cp.Close = sync.OnceFunc(func() {
		defer s.copies.sending.Add(-1)
		_ = fs.FS.RemoveAll(dir + partialSuffix) // end repeats this, but blocks all stores meanwhile
		fs.end(dir)
	})
	cp.Shrink = func() {
		if g.garbage.sharing.Load() != nil {
			g.garbage.requested.Store(true)
		}
	}
	cp.Verify = func(name string) error {
		err := s.engine.verifyFile(fs.PathJoin(cp.Dir, name))
		if errors.Is(err, ErrCorrupt) && !errors.Is(err, os.ErrNotExist) && s.current.Load() == g {
			s.reportCorruption(err)
		}
		return err
	}
	cp.Complete = func(ctx context.Context) error {
		if err := flushed(ctx); err != nil {
			return err
		}
		return g.writeCheckpoint(cp, dir)
	}
	return cp, nil
}

// writeCheckpoint links the database's files into dir. The state at cp.Index must be flushed.
//
// The files hold what a crash would leave: a prefix of the committed batches. The applied index of
// that prefix never falls. If it still equals cp.Index afterwards, the checkpoint has that index.
func (g *generation) writeCheckpoint(cp *transfer.Checkpoint, dir string) error {
	if !g.acquire() {
		return ErrClosed
	}
	defer g.release()
	fs := g.store.engine.fs
	err := fs.begin(dir)
	if err == nil {
		err = g.db.Checkpoint(fs.PathJoin(dir, firstGeneration))
	}
	if err == nil {
		cp.Names, err = cp.FS.List(cp.Dir)
	}
	if err != nil {
		return diskError("checkpoint", err)
	}
	cp.Names = slices.DeleteFunc(cp.Names, func(name string) bool { return !copiedFile.MatchString(name) })
	slices.Sort(cp.Names)
	durable, err := g.durableIndex()
	if err == nil && durable != cp.Index {
		return transfer.ErrOvertaken
	}
	return err
}

// durableIndex returns the applied index that the database's files contain, without the memtables.
func (g *generation) durableIndex() (uint64, error) {
	it, err := g.db.NewIter(&pebble.IterOptions{OnlyReadGuaranteedDurable: true})
	if err != nil {
		return 0, diskError("read store record", err)
	}
	defer func() { _ = it.Close() }() // readMeta returns the iterator's error
	m, err := readMeta(it)
	return m.applied, err
}
