package mvcc

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/disk/transfer"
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
	if err := s.flush(g); err != nil {
		return nil, err
	}
	if err := g.files.CheckSizes(); err != nil {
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
			s.harm(err)
		}
		return err
	}
	if err = fs.begin(dir); err == nil {
		err = g.db.Checkpoint(fs.PathJoin(dir, firstGeneration))
	}
	if err == nil {
		cp.Names, err = cp.FS.List(cp.Dir)
	}
	if err != nil {
		cp.Close()
		return nil, diskError("checkpoint", err)
	}
	cp.Names = slices.DeleteFunc(cp.Names, func(name string) bool { return !copiedFile.MatchString(name) })
	slices.Sort(cp.Names)
	return cp, nil
}
