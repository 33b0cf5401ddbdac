package mvcc

import "strings"

// SurplusBytes estimates how much of the store's disk space is only used temporarily: by the values
// of other shards after a split or a copy, and by the files that a checkpoint retains. It omits a
// copy that is still arriving. Ordinary garbage counts only above the share at which Pebble
// rewrites files, unless the store has values of other shards, whose removal frees that garbage
// too.
//
// Shared files are divided equally among their stores, so the result for one store can be negative.
// Only the sum over a member's stores is meaningful.
func (s *Store) SurplusBytes() int64 {
	g, err := s.acquire()
	if err != nil {
		return 0
	}
	defer g.release()
	m := g.db.Metrics()
	files, needed := int64(m.BlobFiles.LiveSize), referencedBytes(m)
	if s.holdsForeignValues() || s.copies.expectsSiblings() {
		return s.blobFileBytes() - needed
	}
	if s.copies.sending.Load() > 0 || s.copies.arriving.Load() > g.published.Load().applied {
		files = s.blobFileBytes()
	}
	return max(files-int64(float64(needed)/(1-separation.TargetGarbageRatio)), 0)
}

// blobFileBytes returns the store's portion of the blob files in its databases and checkpoints.
func (s *Store) blobFileBytes() (bytes int64) {
	fs := s.engine.fs
	names, _ := fs.List(s.dir) // after an error, no space counts as temporary
	for _, name := range names {
		if !strings.HasPrefix(name, generationPrefix) {
			continue
		}
		dir := fs.PathJoin(s.dir, name)
		if strings.HasPrefix(name, sendPrefix) {
			dir = fs.PathJoin(dir, firstGeneration)
		}
		c := blobChargesIn(fs.FS, dir)
		bytes += c.private + c.shared
	}
	return bytes
}
