package etcdfile

import (
	"encoding/binary"
	"hash/fnv"
)

// A bbolt file begins with two meta pages, and readers use the valid one with the higher
// transaction ID. In kvd's snapshots, only the second meta page points to the rows. The first is
// therefore the same in all snapshots, and can be sent to a client before any row has been read.

// noPage is the freelist page ID of a file that has no freelist.
const noPage = ^uint64(0)

const flagMeta = 0x04

// FirstPage returns the first bbolt meta page, which is the same in every database that a Writer
// writes. It records the page size, because old readers look for that only in the first page. Its
// root page ID is deliberately invalid, so that readers fail if the second meta page is corrupt,
// instead of seeing an empty store.
func FirstPage() []byte { return metaPage(0, layout{root: 1, pages: firstTreePage}) }

// metaPages returns the first two pages of a database.
func (l layout) metaPages() []byte { return append(FirstPage(), metaPage(1, l)...) }

// metaPage encodes bbolt meta page 0 or 1. The page number is also used as the transaction ID.
// bbolt's next transaction therefore overwrites page 0 and keeps page 1, which points to the rows.
func metaPage(id uint64, l layout) []byte {
	page := make([]byte, pageSize)
	binary.LittleEndian.PutUint64(page, id)
	binary.LittleEndian.PutUint16(page[8:], flagMeta)
	m := page[pageHeaderLen:][:metaLen]
	binary.LittleEndian.PutUint32(m, boltMagic)
	binary.LittleEndian.PutUint32(m[4:], boltVersion)
	binary.LittleEndian.PutUint32(m[8:], pageSize)
	copy(m[16:], bucketHeader(l.root))
	binary.LittleEndian.PutUint64(m[32:], noPage)
	binary.LittleEndian.PutUint64(m[40:], l.pages)
	binary.LittleEndian.PutUint64(m[48:], id)
	sum := fnv.New64a()
	// Writing to a hash cannot fail.
	_, _ = sum.Write(m[:metaSumOffset])
	binary.LittleEndian.PutUint64(m[metaSumOffset:], sum.Sum64())
	return page
}
