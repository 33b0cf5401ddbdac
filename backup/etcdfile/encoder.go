package etcdfile

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash/fnv"
	"io"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
)

// encoder writes all pages of a database except the two meta pages at its start.
type encoder struct {
	pages        pageWriter
	rows, leases tree
}

// layout holds the root page ID and the page count, which the second meta page records.
type layout struct{ root, pages uint64 }

func (l layout) size() int64 { return int64(l.pages) * pageSize }

// newEncoder returns an encoder. With a nil writer, it only computes the layout.
func newEncoder(to io.Writer) *encoder {
	e := &encoder{pages: pageWriter{to: to, next: firstTreePage}}
	e.rows.pages, e.leases.pages = &e.pages, &e.pages
	return e
}

// lease adds a lease. Leases must be added in ascending order of their IDs, compared as unsigned
// numbers.
func (e *encoder) lease(l Lease) error {
	return e.leases.put(binary.BigEndian.AppendUint64(nil, uint64(l.ID)), appendLease(nil, &l))
}

// finish writes the remaining buckets and the root bucket that lists all of them.
func (e *encoder) finish(c *Contents) (layout, error) {
	small, err := smallBuckets(c)
	if err != nil {
		return layout{}, err
	}
	root := tree{pages: &e.pages}
	for _, name := range slices.Sorted(slices.Values(buckets)) {
		t := &tree{pages: &e.pages}
		switch name {
		case BucketKey:
			t = &e.rows
		case BucketLease:
			t = &e.leases
		}
		for _, key := range slices.Sorted(maps.Keys(small[name])) {
			if err := t.put([]byte(key), small[name][key]); err != nil {
				return layout{}, err
			}
		}
		if err := root.putBucket(name, t); err != nil {
			return layout{}, err
		}
	}
	page, err := root.finish()
	return layout{root: page, pages: e.pages.next}, err
}

// putBucket finishes a bucket's tree, and adds the bucket to the root bucket t.
func (t *tree) putBucket(name string, bucket *tree) error {
	page, err := bucket.finish()
	if err != nil {
		return err
	}
	header := bucketHeader(page)
	return t.add(element{keyLen: len(name), valueLen: len(header), flags: flagBucket}, []byte(name), header)
}

// bucketHeader encodes a bucket's root page and its sequence number, which etcd does not use.
func bucketHeader(root uint64) []byte {
	header := make([]byte, bucketHeaderLen)
	binary.LittleEndian.PutUint64(header, root)
	return header
}

// smallBuckets returns the rows of every bucket except those of keys and leases.
func smallBuckets(c *Contents) (map[string]map[string][]byte, error) {
	rows := map[string]map[string][]byte{}
	put := func(bucket, key string, value []byte) {
		if rows[bucket] == nil {
			rows[bucket] = map[string][]byte{}
		}
		rows[bucket][key] = value
	}
	var errs []error
	checked := func(b []byte, err error) []byte {
		errs = append(errs, err)
		return b
	}
	number := func(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }
	if c.CompactRevision > 0 {
		rev := AppendRevision(nil, Revision{Main: c.CompactRevision})
		put(BucketMeta, metaScheduledCompact, rev)
		put(BucketMeta, metaFinishedCompact, rev)
	}
	put(BucketMeta, metaConsistentIndex, number(max(c.ConsistentIndex, 1)))
	put(BucketMeta, metaTerm, number(max(c.Term, 1)))
	put(BucketMeta, metaStorageVersion, []byte(writtenVersion))
	put(BucketMeta, metaConfState, checked(confState(c.Members)))
	put(BucketCluster, clusterVersionKey, []byte(cmp.Or(c.ClusterVersion, writtenVersion)))
	for i := range c.Members {
		put(BucketMembers, string(memberKey(c.Members[i].ID)), checked(json.Marshal(&c.Members[i])))
	}
	for _, a := range c.Alarms {
		put(BucketAlarm, string(checked(proto.Marshal(a))), nil)
	}
	enabled := []byte{0}
	if c.Auth.Enabled {
		enabled[0] = 1
	}
	put(BucketAuth, authEnabledKey, enabled)
	put(BucketAuth, authRevisionKey, number(max(c.Auth.Revision, 1)))
	for _, u := range c.Auth.Users {
		put(BucketAuthUsers, string(u.Name), checked(proto.Marshal(u)))
	}
	for _, r := range c.Auth.Roles {
		put(BucketAuthRoles, string(r.Name), checked(proto.Marshal(r)))
	}
	return rows, errors.Join(errs...)
}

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
