package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"math"
	"slices"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/backup/extsort"
	"github.com/kvd-io/kvd/internal/disk/scratch"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// auditBytes is the memory in which an audit sorts its records.
	auditBytes = 32 << 20
	// quotedKeyBytes is how much of a key an audit keeps for its error messages.
	quotedKeyBytes = 128
)

// audit checks a base snapshot and the changes after it without keeping the keys in memory. It
// sorts one small record per version by the hash of its key, and then follows each key on its own.
// The hash of a state is the sum over its keys, so the hashes can be added up in any key order.
type audit struct {
	base    Base
	records *extsort.Sorter
	// expected is the state to which the log before the base led, if that is known.
	expected *total
	// checkpoints are the ascending revisions whose hashes are wanted, starting with the base's.
	checkpoints []int64
	// reported are the hashes that the cluster computed.
	reported []*kvdpb.ArchiveHash

	key, record []byte
}

// total is the number of keys and their hash, or a change to both.
type total struct {
	keys int
	sum  uint32
}

// keyState is a version of a key without its value. version is 0 if the key does not exist.
type keyState struct{ revision, create, version, sum int64 }

func newAudit(b Base, dir string) *audit {
	return &audit{base: b, checkpoints: []int64{b.Revision},
		records: extsort.New(extsort.Options{Dir: dir, Bytes: auditBytes, Space: scratch.Dir(dir), MemoryFallback: true})}
}

// add records a version. The versions of a key must come in revision order.
func (a *audit) add(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
	s := keyState{revision: rev.Main}
	if !rev.Tombstone {
		a.key = keyspace.AppendUser(a.key[:0], kv.Key)
		sum := mvcc.StateSum(&mvcc.Version{Key: a.key, Value: kv.Value, Revision: rev.Main, Create: kv.Create, Version: kv.Version, Lease: kv.Lease})
		s.create, s.version, s.sum = kv.Create, kv.Version, int64(sum)
	}
	if a.record = appendNumbers(a.record[:0], s.revision, s.create, s.version, s.sum); rev.Main > a.base.Revision {
		a.record = append(a.record, kv.Key[:min(len(kv.Key), quotedKeyBytes)]...)
	}
	id := sha256.Sum256(kv.Key)
	return a.records.Add(id[:len(id)/2], a.record)
}

// reached adds a checkpoint.
func (a *audit) reached(revision int64) {
	if revision > a.checkpoints[len(a.checkpoints)-1] {
		a.checkpoints = append(a.checkpoints, revision)
	}
}

// totals returns the state at each checkpoint, followed by the final state. If changes are
// inconsistent, it reports the earliest one instead.
func (a *audit) totals(ctx context.Context) ([]total, error) {
	totals := make([]total, len(a.checkpoints)+1)
	var current []byte
	var old keyState
	var inconsistent error
	earliest := int64(math.MaxInt64)
	err := a.records.Sort(ctx, func(id, record []byte) error {
		if !bytes.Equal(id, current) {
			current, old = append(current[:0], id...), keyState{}
		}
		var s keyState
		key, ok := takeNumbers(record, &s.revision, &s.create, &s.version, &s.sum)
		if !ok {
			return errScratchCorrupt
		}
		if s.revision > a.base.Revision && s.revision < earliest {
			if err := s.follows(old, key); err != nil {
				inconsistent, earliest = err, s.revision
			}
		}
		i, _ := slices.BinarySearch(a.checkpoints, s.revision)
		totals[i].keys += int(min(s.version, 1) - min(old.version, 1))
		totals[i].sum += uint32(s.sum - old.sum)
		old = s
		return nil
	})
	for i := 1; i < len(totals); i++ {
		totals[i].keys += totals[i-1].keys
		totals[i].sum += totals[i-1].sum
	}
	return totals, cmp.Or(err, inconsistent)
}

// follows verifies that a change is consistent with the key's previous version. A lost change shows
// up as a wrong version or create revision, or as a delete of a key that does not exist.
func (s keyState) follows(old keyState, key []byte) error {
	switch {
	case s.version == 0 && old.version == 0:
		return fmt.Errorf("%w: revision %d deletes %q, which is not there", ErrDamaged, s.revision, key)
	case s.version != 0 && (s.create != cmp.Or(old.create, s.revision) || s.version != old.version+1):
		return fmt.Errorf("%w: revision %d puts version %d of %q, which does not follow on version %d", ErrDamaged, s.revision, s.version, key, old.version)
	}
	return nil
}

func (a *audit) close() {
	if a != nil {
		_ = a.records.Close() // the records are discarded
	}
}
