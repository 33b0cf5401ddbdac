package restore

import (
	"bytes"
	"math/rand/v2"
	"slices"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const (
	// rowOverhead bounds the size of an event without its key and value.
	rowOverhead = 80
	// maxSamples and maxSampleBytes bound the number and the length of the sampled keys.
	maxSamples     = 1 << 16
	maxSampleBytes = 256
)

func rowBytes(key, value []byte) int64 { return int64(len(key) + len(value) + rowOverhead) }

// survey summarizes the rows of a backup. They may come in revision order or in key order.
type survey struct {
	compacted int64
	// hash is what mvcc.Snapshot.Hash returns for a store with these rows.
	hash    uint32
	bytes   int64
	largest int

	// changes holds the latest change of each key in the current run of rows of one revision.
	changes  map[string]etcdfile.Revision
	revision int64
	key      []byte

	// samples has one key for about every stride bytes. The next one is due at nextSample bytes.
	// The intervals are random, because writes are often periodic, but are the same in every try.
	samples            [][]byte
	stride, nextSample int64
	random             *rand.Rand
}

func newSurvey(compacted int64) *survey {
	return &survey{compacted: compacted, changes: map[string]etcdfile.Revision{}, stride: 256, random: rand.New(rand.NewPCG(0, 0))}
}

func (s *survey) add(rev etcdfile.Revision, kv *etcdfile.KeyValue) {
	s.bytes += rowBytes(kv.Key, kv.Value)
	s.largest = max(s.largest, len(kv.Key)+len(kv.Value))
	s.sample(kv.Key)
	if !rev.Tombstone || rev.Main > s.compacted {
		s.addToHash(rev, kv)
	}
}

func (s *survey) addToHash(rev etcdfile.Revision, kv *etcdfile.KeyValue) {
	if rev.Main != s.revision {
		s.revision, s.changes = rev.Main, map[string]etcdfile.Revision{}
	}
	s.key = keyspace.AppendUser(s.key[:0], kv.Key)
	s.hash += mvcc.HistorySum(&mvcc.Version{
		Key: s.key, Revision: rev.Main, Tombstone: rev.Tombstone, Value: kv.Value, Create: kv.Create, Version: kv.Version, Lease: kv.Lease,
	})
	// A deletion does not count if the same revision puts the key afterward.
	if other, ok := s.changes[string(kv.Key)]; ok && (other.Tombstone && other.Sub < rev.Sub || rev.Tombstone && rev.Sub < other.Sub) {
		s.hash -= mvcc.HistorySum(&mvcc.Version{Key: s.key, Revision: rev.Main, Tombstone: true})
	}
	s.changes[string(kv.Key)] = rev
}

func (s *survey) sample(key []byte) {
	for ; s.nextSample < s.bytes; s.nextSample += 1 + s.random.Int64N(2*s.stride) {
		if s.samples = append(s.samples, bytes.Clone(key[:min(len(key), maxSampleBytes)])); len(s.samples) < maxSamples {
			continue
		}
		for i := range maxSamples / 2 {
			s.samples[i] = s.samples[2*i]
		}
		s.samples, s.stride = s.samples[:maxSamples/2], 2*s.stride
	}
}

// splitKeys returns the keys that divide the rows into up to n ranges of about equal size.
func (s *survey) splitKeys(n int) (keys [][]byte) {
	slices.SortFunc(s.samples, bytes.Compare)
	for i := 1; i < n && len(s.samples) > 0; i++ {
		keys = append(keys, s.samples[i*len(s.samples)/n])
	}
	return slices.CompactFunc(keys, bytes.Equal)
}
