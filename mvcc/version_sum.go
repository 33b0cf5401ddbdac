package mvcc

import "github.com/cespare/xxhash/v2"

// HistorySum returns the contribution of a version or tombstone to [Snapshot.Hash], modulo 2^32.
func HistorySum(v *Version) uint32 {
	if !v.Tombstone {
		return StateSum(v)
	}
	h := historyHash{digest: xxhash.New()}
	h.version(v.Key, v.Revision, version{tombstone: true})
	return h.sum
}
