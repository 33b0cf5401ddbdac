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
// After a split, both stores have hard links to the same blob files. Each store's Pebble database
// sees half of each file as garbage, although the other store uses that half. Copying the values
// into private files would free nothing. It would also be expensive: a growing member would copy
// all of its values each time its data doubles. So the stores keep sharing the files. Each store is
// charged a portion of each file: the file's size divided by its number of links.
//
// A store copies its values into private files once too much of its portion is garbage. The garbage
// grows when history is compacted, and when another store deletes its links. A shared file is freed
// only after all of its stores have copied their values, so copying needs free disk space. The
// stores therefore also stop sharing long before the disk becomes too full for the copies. By the
// time that replicas move away for lack of space, removing a store then frees most of its size.

const (
	// minSharedBytes is the minimum size of a store's portion of the hard-linked blob files for
	// which sharing them is worthwhile. Below it, the store copies its values.
	minSharedBytes = 8 << 20
	// A store stops sharing blob files, and copies its values, if the fraction of garbage in its
	// portion of the files exceeds maxSharedGarbage. It also stops if that fraction exceeds
	// sharedGarbage both for this store and for all sharing stores together.
	sharedGarbage, maxSharedGarbage = 0.2, 0.75
	// sharingInterval is how often a store checks whether it should keep sharing blob files with
	// other stores.
	sharingInterval = 15 * time.Second
	// Sharing ends once the free disk space is less than sharingHeadroom times the shared files.
	sharingHeadroom = 3
	// Copies leave a member's default disk reserve free: 5% of the disk, up to 1 GiB.
	copyReserveShare, maxCopyReserve = 20, 1 << 30
	// A store is short of space if the free disk space is less than shortHeadroom times its blob
	// files.
	shortHeadroom = 8
)

// blobCharges is the blob file space that is attributed to one store. The size of a hard-linked
// file is divided among the stores that link to it.
type blobCharges struct {
	// private is the size of the blob files that only this store links to. shared is this store's
	// portion of the files with several hard links.
	private, shared int64
	// live is the size of the values that the store still needs.
	live int64
}

// wasteful reports whether so much of a store's portion of the shared blob files is garbage that
// the store should stop sharing them. c describes the store. The argument is the total of all
// stores that share files.
//
// A moderate fraction of garbage counts only if the total also has that much garbage, because the
// fraction of a single store can be misleading. A file's size is divided equally among the stores
// that link to it. A store that was split more often than the others is therefore charged for more
// than it uses. That error cancels out in the total.
//
// A store that is mostly garbage is wasteful regardless of the total, because the garbage of a
// small store would hardly show in the total.
func (c blobCharges) wasteful(all blobCharges) bool {
	return c.garbage() > maxSharedGarbage || c.garbage() > sharedGarbage && all.garbage() > sharedGarbage
}

func (c blobCharges) garbage() float64 { return 1 - float64(c.live)/float64(c.private+c.shared) }

// copyBytes returns by how much the disk usage grows if only this store copies its values.
func (c blobCharges) copyBytes() int64 { return max(c.live-c.private, 0) }

// blobChargesIn computes the blob file space that is attributed to the database in dir. It leaves
// the live field unset. A file that it cannot stat has usually just been deleted, and is left out.
// At worst, the store then copies its shared values too early or too late.
func blobChargesIn(fs vfs.FS, dir string) blobCharges { return chargesIn(fs, dir, valuesSuffix) }

// chargesIn is like blobChargesIn, but covers the files whose names end with the given suffix.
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
	// Subtract the values that garbage collection has deleted. Tables still refer to those values
	// until Pebble compacts the tables.
	collected := float64(g.garbage.bytes.Load()) * float64(m.BlobFiles.LiveSize) / float64(max(m.BlobFiles.ValueSize, 1))
	return referencedBytes(m) - int64(collected)
}

// resumeSharing is called when a store's database is opened. It detects from the files' hard links
// whether the store shares blob files with other stores, because that state is not stored on disk.
// The disk space of the last removed key range may not have been reclaimed before the restart, so
// resumeSharing schedules the reclamation again.
func (g *generation) resumeSharing(c blobCharges, m *pebble.Metrics) {
	if c.shared >= minSharedBytes && g.published.Load().drops > 0 {
		c.live = g.liveBlobBytes(m)
		g.garbage.sharing.Store(&c)
		g.garbage.drops.Add(1)
	}
}

// mayShare decides whether the store should keep sharing its blob files with other stores. If so,
// it returns the space that is attributed to the store. It returns nil if the store should copy its
// values.
func (g *generation) mayShare(m *pebble.Metrics, e effort) *blobCharges {
	fs := g.store.engine.fs
	c := blobChargesIn(fs, fs.PathJoin(g.store.dir, g.name))
	if c.shared < minSharedBytes {
		return nil
	}
	c.live = g.liveBlobBytes(m)
	all, copies, stores := c, c.copyBytes(), int64(1)
	for _, s := range g.store.engine.stores() {
		if other := s.current.Load(); other != nil && other != g {
			if o := other.garbage.sharing.Load(); o != nil {
				all.private, all.shared, all.live = all.private+o.private, all.shared+o.shared, all.live+o.live
				copies, stores = copies+o.copyBytes(), stores+1
			}
		}
	}
	disk, err := fs.GetDiskUsage(g.store.dir)
	if err != nil {
		return nil
	}
	free, need := int64(disk.AvailBytes), c.copyBytes()
	if !c.wasteful(all) {
		if free >= sharingHeadroom*all.shared && e != requestedEffort {
			return &c
		}
		// Start only if the other stores can follow. Only the last copy frees files as it proceeds.
		need = max(need, copies-copies/stores)
	}
	usable := free - min(int64(disk.TotalBytes)/copyReserveShare, maxCopyReserve)
	if c.wasteful(all) {
		// Only copying frees the garbage, so a full disk needs a part of its reserve to recover.
		usable = max(usable, free/2)
	}
	if need > max(usable, 0) {
		return &c
	}
	return nil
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

// shortOfSpace reports whether the store should free the values of other shards without the usual
// delays, which only save work.
func (g *generation) shortOfSpace() bool {
	disk, err := g.store.engine.fs.GetDiskUsage(g.store.dir)
	return err == nil && disk.AvailBytes < shortHeadroom*g.db.Metrics().BlobFiles.LiveSize
}
