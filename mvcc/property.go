package mvcc

import (
	"encoding/binary"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// revisionProperty is the on-disk name of the property that records the revision range of each
// block and table. A scan for the changes in a revision range uses it to skip blocks.
const revisionProperty = "kvd.mvcc.revision"

func newRevisionCollector() pebble.BlockPropertyCollector {
	return sstable.NewBlockIntervalCollector(revisionProperty, revisionMapper{}, nil)
}

// revisionFilter selects the blocks that may contain a revision in [from, to]. It has false
// positives, so the caller must still check each row.
func revisionFilter(from, to int64) pebble.BlockPropertyFilter {
	return sstable.NewBlockIntervalFilter(revisionProperty, uint64(from), uint64(to)+1, nil)
}

type revisionMapper struct{}

// MapPointKey implements sstable.IntervalMapper.
func (revisionMapper) MapPointKey(key pebble.InternalKey, _ []byte) (sstable.BlockInterval, error) {
	n := Split(key.UserKey)
	if len(key.UserKey)-n != suffixLen {
		return sstable.BlockInterval{}, nil
	}
	rev := binary.BigEndian.Uint64(key.UserKey[n:])
	return sstable.BlockInterval{Lower: rev, Upper: rev + 1}, nil
}

// MapRangeKeys implements sstable.IntervalMapper. A store has no range keys.
func (revisionMapper) MapRangeKeys(sstable.Span) (sstable.BlockInterval, error) {
	return sstable.BlockInterval{}, nil
}
