package mvcc

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Keys that a revision changes more than once
//
// A transaction may delete a range and then put one of its keys, or delete a key that it has just
// put. One revision's changes to a key are therefore a subsequence of: delete, put, delete. A
// revision never puts a key twice.
//
//   - The key's version row at that revision holds the last change, which is what reads see.
//   - The revision index has an entry for every change, in order.
//   - A put that is followed by a delete is embedded in the tombstone's row (Effect.Ended).
//   - A delete that is followed by a put has no row. It is implied when a put creates a key that
//     was live before, and the index has its sub-revision.
//
// A scan of the index sees every change. A scan of version rows calls earlierChanges to get the
// earlier ones.

// checkEnded validates e.Ended, if it is set. That field holds the put of a key that one
// transaction has put and then deleted.
func checkEnded(rev, sub int64, e *Effect) error {
	if p := e.Ended; p != nil && (p.Sub < 0 || p.Sub >= sub || p.Create < 0 || p.Create > rev || p.Version < 1) {
		return fmt.Errorf("mvcc: deletion %d/%d of %s ends put %d, created at %d with version %d",
			rev, sub, keyspace.Format(e.Key), p.Sub, p.Create, p.Version)
	}
	return nil
}

// endedPut is for a key that one transaction has put and then deleted. The key's tombstone v then
// embeds the put, and endedPut decodes it.
func (v *version) endedPut(key []byte, rev int64) (version, error) {
	put, ok := decodeVersion(v.ended, rev)
	if !ok || put.tombstone {
		return put, corruptVersion(key, rev)
	}
	return put, nil
}

// earlierChanges returns the changes that revision rev made to key before its last change v, oldest
// first.
func (sn *Snapshot) earlierChanges(key []byte, rev int64, v *version) (before []version, err error) {
	put := *v
	if v.ended != nil {
		if put, err = v.endedPut(key, rev); err != nil {
			return nil, err
		}
	}
	if put.creates(rev) {
		if live, err := sn.liveBefore(key, rev); err != nil || !live {
			return appendEnded(nil, v, put), err
		}
		if before, err = sn.deletion(key, rev, put.sub); err != nil {
			return nil, err
		}
	}
	return appendEnded(before, v, put), nil
}

func appendEnded(before []version, v *version, put version) []version {
	if v.ended == nil {
		return before
	}
	return append(before, put)
}

// creates reports whether v could be a put that re-creates a key which the same revision has
// deleted. For that, v must create its key, and must not be the first change of the revision.
func (v *version) creates(rev int64) bool { return !v.tombstone && v.create == rev && v.sub > 0 }

// liveBefore reports whether key may have been live just before rev. It returns true if that
// history is compacted.
func (sn *Snapshot) liveBefore(key []byte, rev int64) (bool, error) {
	if rev <= max(sn.meta.compact, 1) {
		return true, nil
	}
	row, _, err := sn.seek(key, rev-1)
	return row != nil && !isTombstone(row), err
}

// deletion searches the revision index for a delete of key in revision rev, before sub-revision
// sub.
func (sn *Snapshot) deletion(key []byte, rev, sub int64) (found []version, err error) {
	err = sn.scanRows(appendIndexStart(nil, rev), appendIndexKey(nil, rev, sub), func(it *pebble.Iterator) error {
		e, err := readIndexEntry(it)
		if err != nil {
			return err
		}
		if e.tombstone && string(e.key) == string(key) {
			found = []version{{tombstone: true, sub: e.sub}}
			return errFound
		}
		return nil
	})
	if errors.Is(err, errFound) {
		err = nil
	}
	return found, err
}

// errFound stops a scan early.
var errFound = errors.New("found")
