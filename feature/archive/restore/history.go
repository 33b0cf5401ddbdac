package restore

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// A backup holds every change since its daily base snapshot. A restore leaves out what the source
// has compacted, and all history if that does not fit.

const (
	// History is restored only if everything takes at most maxFillPercent of the destination, or if
	// leaving it out would save less than minSavingPercent.
	maxFillPercent   = 75
	minSavingPercent = 10
	// storedPerCompressed is the assumed size on a member's disk of one byte in a backup. Members
	// use a weaker compression and smaller blocks.
	storedPerCompressed = 4
	// noHistory compacts at the restored revision, whichever that is.
	noHistory = math.MaxInt64
)

// contents is what a restore imports.
type contents struct {
	from   *archive.Replay
	survey *survey
	state  *archive.Replayed
	// plainBase is the size of the rows in a base snapshot that is not compressed.
	plainBase int64
}

// read is the first pass over the backup.
func (j *job) read(ctx context.Context, from *archive.Replay) (c contents, err error) {
	j.progress.enter(checking, 0)
	c = contents{from: from, survey: newSurvey(from.Compacted)}
	add := func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		c.survey.add(rev, kv)
		j.progress.done.Store(c.survey.bytes)
		return nil
	}
	if err := from.ReadBase(ctx, add); err != nil {
		return c, err
	}
	if !from.KeyOrder {
		c.plainBase = c.survey.bytes
	}
	c.state, err = from.ReadLog(ctx, add)
	return c, err
}

// readCompacted is like read, but leaves out the history before a revision.
func (j *job) readCompacted(ctx context.Context, from *archive.Replay, revision int64) (contents, error) {
	j.progress.enter(selecting, 0)
	from, err := from.CompactedAt(ctx, revision)
	if err != nil {
		return contents{}, err
	}
	c, err := j.read(ctx, from)
	if err != nil {
		return c, err
	}
	if h := c.state.SourceHash; h != nil && h.Revision < from.Compacted {
		if c.state.DiscardedSum != h.Sum {
			return c, fmt.Errorf("the source recorded the hash %d at revision %d, but the backup's keys have %d: run `backup verify`",
				h.Sum, h.Revision, c.state.DiscardedSum)
		}
		j.Say("Verified: the backup matches the hash that the source recorded at revision %d.", h.Revision)
		c.state.SourceHash = nil // the cluster will not have that revision
	}
	return c, nil
}

// choose reads the backup, and decides how much of its history is imported.
func (j *job) choose(ctx context.Context, from *archive.Replay) (contents, error) {
	// The destination accepts only the data of an earlier run, so that run's choice stands.
	if earlier := cmp.Or(j.before.Standby.GetRestore(), j.before.Restored.GetRestore()); earlier != nil {
		if j.DiscardHistory && j.before.Standby != nil && earlier.Compacted < earlier.Revision {
			j.Say("Warning: the interrupted run has begun to import the history, so --discard-history has no effect. " +
				"To restore without history, start over with empty members.")
		}
		return j.readCompacted(ctx, from, earlier.Compacted)
	}
	if j.DiscardHistory || j.options.Bump > 0 {
		return j.readCompacted(ctx, from, noHistory)
	}
	all, err := j.readCompacted(ctx, from, from.CompactAt)
	if err != nil || j.SkipSpaceCheck {
		return all, err
	}
	space, err := j.space(ctx)
	if err != nil || !space.known || all.estimate(space) <= space.free/100*maxFillPercent {
		return all, err
	}
	current, err := j.readCompacted(ctx, from, noHistory)
	if err != nil {
		return current, err
	}
	if current.survey.bytes > all.survey.bytes/100*(100-minSavingPercent) && all.least() <= space.free {
		return all, nil
	}
	if current.least() <= space.free { // otherwise the restore is refused
		j.Say("Warning: restoring only the state at revision %d, without earlier revisions. With them, the backup needs about %s, "+
			"and the destination has space for %s. To try with them anyway, start over with --skip-space-check.",
			current.from.Compacted, size(all.estimate(space)), size(space.free))
	}
	return current, nil
}

// least is a lower bound of the space that the contents need.
func (c contents) least() int64 { return min(c.state.CompressedBytes, c.survey.bytes) }

// estimate returns the space that the contents probably need.
func (c contents) estimate(in space) int64 {
	if in.quota || c.state.CompressedBytes == 0 {
		return c.survey.bytes
	}
	return min(c.survey.bytes, c.plainBase+storedPerCompressed*c.state.CompressedBytes)
}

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
