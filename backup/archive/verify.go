package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvd-io/kvd/backup/archive/seal"
	"github.com/kvd-io/kvd/backup/archive/store"
	"github.com/kvd-io/kvd/backup/etcdfile"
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

// Verify checks a timeline by reading it as a restore would and replaying its changes in memory. It
// checks that:
//   - every file is intact;
//   - every change is consistent with the key's previous version;
//   - the replayed state matches each base snapshot, and each hash that the cluster reported.
//
// Gaps are returned in the result, not as an error. After a corrupt or missing file, Verify checks
// the remaining files and resumes the replay at the next base snapshot. dir holds temporary copies
// of remote or encrypted snapshots.
func Verify(ctx context.Context, from Place, c *Catalog, dir string) (Verified, error) {
	v := &verifier{ctx: ctx, from: from, c: c, dir: dir, sums: map[int64]uint32{}, read: map[Log]bool{}}
	if len(c.Bases) == 0 {
		return v.found, errNoBase
	}
	v.found.Gaps = c.Gaps()
	for i, b := range c.Bases {
		if v.found.To < b.Revision {
			v.state = nil // the log has a gap before this base snapshot
		}
		if !v.tolerate(v.base(b)) {
			return v.found, errors.Join(v.failures...)
		}
		to, at := c.Reach(b.Revision+1), endOfTime
		if i+1 < len(c.Bases) && to >= c.Bases[i+1].Revision {
			to, at = c.Bases[i+1].Revision, c.Bases[i+1].Time
		}
		if v.state != nil && !v.tolerate(v.follow(b, to, at)) {
			return v.found, errors.Join(v.failures...)
		}
		v.found.To = to
	}
	if len(v.failures) > 0 {
		v.readRemaining()
		return v.found, errors.Join(v.failures...)
	}
	v.found.Files += len(v.read)
	v.found.Keys, v.found.Sum = v.state.live.Len(), v.state.sum
	return v.found, nil
}

type verifier struct {
	ctx  context.Context
	from Place
	c    *Catalog
	dir  string
	// state is the replayed state. It is nil after a gap or a bad file.
	state *state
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
// files. Verification stops after too many failures, a storage outage, a missing decryption key, or
// cancellation.
func (v *verifier) tolerate(err error) bool {
	if err == nil {
		return true
	}
	if !slices.ContainsFunc(v.failures, func(known error) bool { return known.Error() == err.Error() }) {
		v.failures = append(v.failures, err)
	}
	if len(v.failures) >= maxFailures {
		v.failures = append(v.failures, fmt.Errorf("stopped verifying timeline %s after %d problems", v.c.Line, maxFailures))
		return false
	}
	return v.ctx.Err() == nil && !store.IsOutage(err) && !errors.Is(err, seal.ErrNoKey) && !errors.Is(err, seal.ErrOtherKey)
}

// readRemaining checks the log files that the replay has not reached.
func (v *verifier) readRemaining() {
	for _, l := range v.c.inOrder() {
		if !v.read[l] && !v.tolerate(readLog(v.ctx, v.from, v.c.Line, l, func(*kvdpb.ArchiveFrame) error { return nil })) {
			return
		}
	}
}

// base checks the base snapshot b, and compares it with the state replayed so far, if there is one.
// The replay then continues from b.
func (v *verifier) base(b Base) error {
	r, err := openBase(v.ctx, v.from, v.c.Line, b, v.dir)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }() // ignore the error: the file was only read
	v.found.Files++
	if _, err := r.Contents(v.ctx); err != nil {
		return fmt.Errorf("%s: %w", b.Name(), err)
	}
	if err := r.Leases(v.ctx, func(etcdfile.Lease) error { return nil }); err != nil {
		return fmt.Errorf("%s: %w", b.Name(), err)
	}
	s := newState()
	if err := r.Rows(v.ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		s.set(rev, kv)
		return nil
	}); err != nil {
		return err
	}
	switch {
	case v.state == nil:
		v.found.From, v.found.To = b.Revision, b.Revision
	case v.state.sum != s.sum || v.state.live.Len() != s.live.Len():
		err = fmt.Errorf("%w: at revision %d the log leads to another state than %s has", ErrDamaged, b.Revision, b.Name())
	default:
		v.found.Hashes++
	}
	v.state, v.sums[b.Revision] = s, s.sum
	return err
}

func (v *verifier) follow(b Base, to int64, at time.Time) error {
	observed := newObservations(b, to, at)
	err := follow(v.ctx, v.from, v.c.Line, v.c.logsFor(b, to, at), b.Revision, to, listener{row: func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		v.found.Changes++
		if err := v.state.check(rev, kv); err != nil {
			return err
		}
		v.state.set(rev, kv)
		return nil
	}, frame: func(l Log, frame *kvdpb.ArchiveFrame) error {
		v.read[l] = true
		observed.frame(l, frame)
		if auth := frame.GetBlock().GetAuth(); auth != nil {
			if _, err := decodeAuth(auth); err != nil {
				return fmt.Errorf("%s: %w", l.Name(), err)
			}
		}
		for _, h := range frame.GetBlock().GetHashes() {
			sum, ok := v.sums[h.Revision]
			if !ok {
				continue
			}
			if sum != h.Sum {
				return fmt.Errorf("%w: at revision %d the state has the hash %08x, but the cluster reported %08x", ErrDamaged, h.Revision, sum, h.Sum)
			}
			v.found.Hashes++
		}
		return nil
	}, reached: func(revision int64) { v.sums[revision] = v.state.sum }})
	if err != nil {
		v.state = nil
		return err
	}
	return observed.check()
}

// state holds the metadata and hash of all keys at a revision, but not their values.
type state struct {
	live *etcdfile.KeyMap[entry]
	sum  uint32
	key  []byte
}

type entry struct {
	create, version int64
	sum             uint32
}

func newState() *state { return &state{live: etcdfile.NewKeyMap[entry]()} }

func (s *state) set(rev etcdfile.Revision, kv *etcdfile.KeyValue) {
	if len(kv.Key) == 0 {
		return
	}
	if old, ok := s.live.Get(kv.Key); ok {
		s.sum -= old.sum
	}
	if rev.Tombstone {
		s.live.Delete(kv.Key)
		return
	}
	s.key = keyspace.AppendUser(s.key[:0], kv.Key)
	sum := mvcc.StateSum(&mvcc.Version{Key: s.key, Value: kv.Value, Revision: rev.Main, Create: kv.Create, Version: kv.Version, Lease: kv.Lease})
	s.sum += sum
	s.live.Set(kv.Key, entry{kv.Create, kv.Version, sum})
}

// check verifies that a change is consistent with the state. A lost change shows up as a wrong
// version or create revision, or as a delete of a key that does not exist.
func (s *state) check(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
	old, ok := s.live.Get(kv.Key)
	switch {
	case rev.Tombstone && !ok:
		return fmt.Errorf("%w: revision %d deletes %q, which is not there", ErrDamaged, rev.Main, kv.Key)
	case rev.Tombstone:
		return nil
	case ok && (kv.Create != old.create || kv.Version != old.version+1), !ok && (kv.Create != rev.Main || kv.Version != 1):
		return fmt.Errorf("%w: revision %d puts version %d of %q, which does not follow on version %d", ErrDamaged, rev.Main, kv.Version, kv.Key, old.version)
	}
	return nil
}
