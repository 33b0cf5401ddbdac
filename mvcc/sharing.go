package mvcc

import (
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Shared blob files
//
// The two halves of a split start with hard links to the same blob files. To Pebble, half of each
// file is then garbage, although the other store uses it. Copying the values would free nothing,
// and a growing member would copy all of its values whenever their number doubles. So the stores
// keep sharing the files, and each is charged a file's size divided by its number of links.
//
// A store copies its values once too much of what it is charged is garbage. That happens when
// history is compacted, and when another store gives up its links. A shared file is freed only
// after all of its stores have copied their parts, so they also stop sharing before the disk
// becomes too full for the copies.

const (
	// minSharedBytes is the least that is worth sharing rather than copying.
	minSharedBytes = 8 << 20
	// The share of garbage in what all stores are charged may be sharedGarbage, and in what a
	// single store is charged mostSharedGarbage.
	sharedGarbage, mostSharedGarbage = 0.2, 0.75
	// sharingInterval is how often a store checks that it should still share.
	sharingInterval = time.Minute
)

// blobCharges divides the size of a store's blob files among the stores that link to them.
type blobCharges struct {
	// private is the size of the files with one link, and shared is this store's part of the
	// others.
	private, shared int64
	// live is the size of the values that the store still needs.
	live int64
}

// wasteful reports whether a store with these charges keeps too much garbage, given the sum over
// all stores that share. A store that was split more often than the others is charged more than it
// uses, which cancels out in the sum. But the sum must not hide a small store that is mostly
// garbage.
func (c blobCharges) wasteful(all blobCharges) bool {
	return c.garbage() > mostSharedGarbage || c.garbage() > sharedGarbage && all.garbage() > sharedGarbage
}

func (c blobCharges) garbage() float64 { return 1 - float64(c.live)/float64(c.private+c.shared) }

// blobChargesIn inspects the files of a database, and leaves live unset. A file that it cannot
// inspect has usually just been deleted, and is left out. At worst, the store then copies its
// values too early or too late.
func blobChargesIn(fs vfs.FS, dir string) blobCharges { return chargesIn(fs, dir, valuesSuffix) }

// chargesIn is blobChargesIn for the files with any suffix.
func chargesIn(fs vfs.FS, dir, suffix string) (c blobCharges) {
	names, _ := fs.List(dir)
	for _, name := range names {
		if !strings.HasSuffix(name, suffix) {
			continue
		}
		info, err := fs.Stat(fs.PathJoin(dir, name))
		if err != nil {
			continue
		}
		if st, ok := info.Sys().(*syscall.Stat_t); ok && st.Nlink > 1 {
			c.shared += info.Size() / int64(st.Nlink)
		} else {
			c.private += info.Size()
		}
	}
	return c
}

// liveBlobBytes estimates the disk space of the large values that the store still needs.
func (g *generation) liveBlobBytes(m *pebble.Metrics) int64 {
	// Tables still refer to the collected values until they are compacted.
	collected := float64(g.garbage.bytes.Load()) * float64(m.BlobFiles.LiveSize) / float64(max(m.BlobFiles.ValueSize, 1))
	return referencedBytes(m) - int64(collected)
}

// resumeSharing runs when a generation is opened. Sharing is not stored on disk, so it is derived
// from the links. The last dropped span may not have been reclaimed yet, so that is repeated.
func (g *generation) resumeSharing(c blobCharges, m *pebble.Metrics) {
	if c.shared >= minSharedBytes && g.published.Load().drops > 0 {
		c.live = g.liveBlobBytes(m)
		g.garbage.sharing.Store(&c)
		g.garbage.drops.Add(1)
	}
}

// mayShare returns the store's charges if it should share its blob files, and otherwise nil.
func (g *generation) mayShare(m *pebble.Metrics, e effort) *blobCharges {
	fs := g.store.engine.fs
	c := blobChargesIn(fs, fs.PathJoin(g.store.dir, g.name))
	if c.shared < minSharedBytes {
		return nil
	}
	c.live = g.liveBlobBytes(m)
	all := c
	for _, s := range g.store.engine.stores() {
		if other := s.current.Load(); other != nil && other != g {
			if o := other.garbage.sharing.Load(); o != nil {
				all.private, all.shared, all.live = all.private+o.private, all.shared+o.shared, all.live+o.live
			}
		}
	}
	disk, err := fs.GetDiskUsage(g.store.dir)
	switch free := int64(disk.AvailBytes); {
	case err != nil || c.wasteful(all):
		return nil
	case free < all.shared/2:
		// Another program has taken the space. Copies would fill the disk before they free any.
		return &c
	case free < all.shared || e == requestedEffort:
		return nil
	}
	return &c
}

// sharingEnds reports whether a store that shares its blob files should now copy its values. Only
// the background goroutine calls it.
func (g *generation) sharingEnds(now time.Time) bool {
	w := &g.garbage
	old := w.sharing.Load()
	if old == nil || now.Sub(w.sharingCheckedAt) < sharingInterval {
		return false
	}
	charges := g.mayShare(g.db.Metrics(), backgroundEffort)
	if charges != nil {
		w.sharing.CompareAndSwap(old, charges)
		w.sharingCheckedAt = now
	}
	return charges == nil
}
