package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/extsort"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Verified is the result of Verify.
type Verified struct {
	// From and To bound the newest range of revisions that can be restored without a gap.
	From, To int64
	// Gaps are the revision ranges that are missing from the backup.
	Gaps []GapError
	// Files and Changes count the files and the key changes that were read. Hashes counts the hash
	// checks that passed. Each check compares the replayed keys with a base snapshot, or with a
	// hash that the cluster reported.
	Files, Changes, Hashes int
	// Keys is the number of keys at revision To, and Sum is their hash as HashKV reports it.
	Keys int
	Sum  uint32
}

// Verify checks a timeline by reading it as a restore would and replaying its changes. It
// checks that:
//   - every file is intact;
//   - every change is consistent with the key's previous version;
//   - the replayed state matches each base snapshot, and each hash that the cluster reported.
//
// Gaps are returned in the result, not as an error. After a corrupt or missing file, Verify checks
// the remaining files and resumes the replay at the next base snapshot. dir holds a small record
// per key and change, and a copy of a remote or encrypted snapshot in etcd's format.
func Verify(ctx context.Context, from Place, c *Catalog, dir string) (Verified, error) {
	v := &verifier{ctx: ctx, from: from, c: c, dir: dir, sums: map[int64]uint32{}, read: map[Log]bool{}}
	if len(c.Bases) == 0 {
		return v.found, errNoBase
	}
	v.found.Gaps = c.Gaps()
	defer func() { v.audit.close() }()
	for i, b := range c.Bases {
		next, err := v.base(b)
		if !v.tolerate(err) || !v.advance(b, next) {
			return v.found, errors.Join(v.failures...)
		}
		to, at := c.Reach(b.Revision+1), endOfTime
		if i+1 < len(c.Bases) && to >= c.Bases[i+1].Revision {
			to, at = c.Bases[i+1].Revision, c.Bases[i+1].Time
		}
		if v.audit != nil && !v.tolerate(v.follow(b, to, at)) {
			return v.found, errors.Join(v.failures...)
		}
		v.found.To = to
	}
	end, err := v.settle()
	if !v.tolerate(err) {
		return v.found, errors.Join(v.failures...)
	}
	if len(v.failures) > 0 {
		v.readRemaining()
		return v.found, errors.Join(v.failures...)
	}
	v.found.Files += len(v.read)
	v.found.Keys, v.found.Sum = end.keys, end.sum
	return v.found, nil
}

type verifier struct {
	ctx  context.Context
	from Place
	c    *Catalog
	dir  string
	// audit holds the last base and the changes after it. It is nil after a gap or a bad log file.
	audit *audit
	// sums maps revisions to the hash of the replayed keys. It has an entry for the revision of
	// each base snapshot, and for the last revision of each section of a log file.
	sums  map[int64]uint32
	read  map[Log]bool
	found Verified

	failures []error
}

// maxFailures is how many problems Verify reports for one timeline.
const maxFailures = 100

// tolerate records err as a verification failure, and reports whether to continue with the other
// files. Verification stops after too many failures, a storage outage, a missing decryption key, a
// full disk, or cancellation.
func (v *verifier) tolerate(err error) bool {
	if err == nil {
		return true
	}
	if !slices.ContainsFunc(v.failures, func(known error) bool { return known.Error() == err.Error() }) {
		v.failures = append(v.failures, err)
	}
	if len(v.failures) >= maxFailures {
		v.failures = append(v.failures, fmt.Errorf("stopped verifying timeline %s after %d problems", v.c.Timeline, maxFailures))
		return false
	}
	return v.ctx.Err() == nil && !diskutil.IsDiskFull(err) && !store.IsOutage(err) &&
		!errors.Is(err, backuptarget.ErrNoKey) && !errors.Is(err, backuptarget.ErrOtherKey)
}

// readRemaining checks the log files that the replay has not reached.
func (v *verifier) readRemaining() {
	for _, l := range v.c.inOrder() {
		if !v.read[l] && !v.tolerate(readLog(v.ctx, v.from, v.c.Timeline, l, func(*kvdpb.ArchiveFrame) error { return nil })) {
			return
		}
	}
}

// base reads a base snapshot into a new audit.
func (v *verifier) base(b Base) (*audit, error) {
	r, err := openBase(v.ctx, v.from, v.c.Timeline, b, v.dir)
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }() // ignore the error: the file was only read
	v.found.Files++
	if err := r.leases(v.ctx, func(etcdfile.Lease) error { return nil }); err != nil {
		return nil, fmt.Errorf("%s: %w", b.Name(), err)
	}
	a := newAudit(b, v.dir)
	if err := r.state(v.ctx, nil, math.MaxInt64, a.add); err != nil {
		a.close()
		return nil, err
	}
	return a, nil
}

// advance makes the audit of the base b the current one, and reports whether to continue. If next
// is nil because b is unusable, the current audit continues, unless the log has a gap before b.
func (v *verifier) advance(b Base, next *audit) bool {
	gap := v.found.To < b.Revision
	if next == nil && !gap {
		return true
	}
	end, err := v.settle()
	v.audit = next
	if gap || end == nil {
		v.found.From = b.Revision
	} else {
		next.expected = end
	}
	return v.tolerate(err)
}

// settle ends the current audit, if there is one. It compares the hashes, and returns the final
// state.
func (v *verifier) settle() (*total, error) {
	a := v.audit
	v.audit = nil
	if a == nil {
		return nil, nil
	}
	defer a.close()
	totals, err := a.totals(v.ctx)
	if err != nil {
		return nil, err
	}
	if a.expected != nil && *a.expected != totals[0] {
		err = fmt.Errorf("%w: at revision %d the log leads to another state than %s has", ErrCorrupt, a.base.Revision, a.base.Name())
	} else if a.expected != nil {
		v.found.Hashes++
	}
	for i, revision := range a.checkpoints {
		v.sums[revision] = totals[i].sum
	}
	for _, h := range a.reported {
		if sum, known := v.sums[h.Revision]; known && sum != h.Sum {
			return nil, errors.Join(err,
				fmt.Errorf("%w: at revision %d the state has the hash %08x, but the cluster reported %08x", ErrCorrupt, h.Revision, sum, h.Sum))
		} else if known {
			v.found.Hashes++
		}
	}
	return &totals[len(totals)-1], err
}

func (v *verifier) follow(b Base, to int64, at time.Time) error {
	observed := newObservations(b, to, at)
	err := follow(v.ctx, v.from, v.c.Timeline, v.c.logsFor(b, to, at), b.Revision, to, listener{row: func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		v.found.Changes++
		return v.audit.add(rev, kv)
	}, frame: func(l Log, frame *kvdpb.ArchiveFrame) error {
		v.read[l] = true
		observed.frame(l, frame)
		if auth := frame.GetBlock().GetAuth(); auth != nil {
			if _, err := decodeAuth(auth); err != nil {
				return fmt.Errorf("%s: %w", l.Name(), err)
			}
		}
		v.audit.reported = append(v.audit.reported, frame.GetBlock().GetHashes()...)
		return nil
	}, reached: v.audit.reached})
	if err != nil {
		_, earlier := v.settle()
		v.tolerate(earlier)
		return err
	}
	return observed.check()
}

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
		records: extsort.New(extsort.Options{Dir: dir, Bytes: auditBytes, Space: diskutil.ScratchDir(dir), MemoryFallback: true})}
}

// add records a version. The versions of a key must come in revision order.
func (a *audit) add(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
	s := keyState{revision: rev.Main}
	if !rev.Tombstone {
		a.key = keyspace.AppendUser(a.key[:0], kv.Key)
		sum := mvcc.StateSum(&mvcc.Version{Key: a.key, Value: kv.Value, Revision: rev.Main, Create: kv.Create, Version: kv.Version, Lease: kv.Lease})
		s.create, s.version, s.sum = kv.Create, kv.Version, int64(sum)
	}
	a.record = appendNumbers(a.record[:0], s.revision, s.create, s.version, s.sum)
	if rev.Main > a.base.Revision {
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
		return fmt.Errorf("%w: revision %d deletes %q, which is not there", ErrCorrupt, s.revision, key)
	case s.version != 0 && (s.create != cmp.Or(old.create, s.revision) || s.version != old.version+1):
		return fmt.Errorf("%w: revision %d puts version %d of %q, which does not follow on version %d", ErrCorrupt, s.revision, s.version, key, old.version)
	}
	return nil
}

func (a *audit) close() {
	if a != nil {
		_ = a.records.Close() // the records are discarded
	}
}
