package etcdfile

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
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
		page, err := t.finish()
		if err != nil {
			return layout{}, err
		}
		header := bucketHeader(page)
		if err := root.add(element{keyLen: len(name), valueLen: len(header), flags: flagBucket}, []byte(name), header); err != nil {
			return layout{}, err
		}
	}
	page, err := root.finish()
	return layout{root: page, pages: e.pages.next}, err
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
