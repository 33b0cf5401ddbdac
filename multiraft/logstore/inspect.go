package logstore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/wal"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
)

// ErrLost means that files of the store are missing or have been replaced.
var ErrLost = errors.New("files of the raft log are missing")

// inspection checks a store's files before Pebble opens them, because Pebble permanently drops data
// that it cannot read. It does not modify Pebble's files. It verifies that:
//
//   - the store exists, if Options.Used says that it must;
//   - the manifest is readable up to its synced length;
//   - each write-ahead log that the manifest needs exists and is readable up to its synced length,
//     and all but the newest are readable to the end;
//   - the batches' sequence numbers have no gaps.
//
// The synced lengths come from the ledger. Directories from kvd's first release have no ledger, and
// a power loss may leave an outdated one. For a file that the ledger does not list, a valid record
// after an invalid one counts as corruption instead of a torn write.
//
// The exception is a write-ahead log whose first sync was interrupted, because the disk may have
// kept any of its pages. A log is durably listed in the ledger before its first sync returns. So if
// a ledger exists, and neither it nor the log's own records show a sync, then nothing in that log
// was acknowledged.
type inspection struct {
	s      *Store
	ledger *ledger
	// needed is the number of the oldest write-ahead log whose contents have not been flushed to
	// tables yet.
	needed uint64
	// next is the sequence number that the next batch must have, or 0 before the first batch.
	next uint64
	// ledgerCurrent is set if the ledger lists the manifest, so the store's last run kept it.
	ledgerCurrent bool
}

// inspect checks the store's files for loss and corruption, and opens the file that records their
// synced lengths (the ledger). It returns an error that wraps ErrLost or ErrCorrupt if the store
// must not be opened.
func (s *Store) inspect() (*ledger, error) {
	desc, err := pebble.Peek(s.opts.Dir, s.opts.FS)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("logstore: looking at %s: %w", s.opts.Dir, err)
	}
	exists := err == nil && desc.Exists
	if !exists && s.opts.Used {
		return nil, fmt.Errorf("%w: there is no store in %s", ErrLost, s.opts.Dir)
	}
	l, err := openLedger(s.opts.FS, s.opts.Dir)
	if err != nil || !exists {
		return l, err
	}
	i := &inspection{s: s, ledger: l}
	err = i.manifest(desc.ManifestFilename)
	if err == nil {
		err = i.logs()
	}
	if err != nil {
		_ = l.file.Close()
		return nil, err
	}
	return l, nil
}

// corrupt returns an ErrCorrupt that names the file and the offset.
func corrupt(path string, at int64, what string) error {
	return fmt.Errorf("%w: %s is damaged at byte %d: %s", ErrCorrupt, path, at, what)
}

// survey opens the write-ahead log or manifest at path, and scans it to find how much of it is
// valid.
func (i *inspection) survey(path string, number uint32, record func(at int64, head []byte) error) (extent, error) {
	f, err := i.s.opts.FS.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return extent{}, fmt.Errorf("%w: there is no %s", ErrLost, path)
	}
	if err != nil {
		return extent{}, fmt.Errorf("logstore: %w", err)
	}
	x, err := survey(f, number, record)
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	if err != nil && !errors.Is(err, ErrCorrupt) {
		err = fmt.Errorf("logstore: reading %s: %w", path, err)
	}
	return x, err
}

func (i *inspection) manifest(path string) error {
	x, err := i.survey(path, 0, func(at int64, head []byte) error {
		needed, ok := neededLog(head)
		if !ok {
			return corrupt(path, at, "a record of unknown form")
		}
		i.needed = max(i.needed, needed)
		return nil
	})
	if err != nil {
		return err
	}
	number, _, _ := parseName(i.s.opts.FS.PathBase(path))
	confirmed := i.ledger.claimed(true, number)
	i.ledgerCurrent = confirmed > 0
	return i.checkEnd(path, x, confirmed)
}

// needsNoLog reports whether every synced write is known to be in a table. Pebble's Open flushes
// and deletes the old write-ahead logs before it creates a new one, so a crash can leave none.
// Without syncs, the ledger lists no logs and proves nothing.
func (i *inspection) needsNoLog() bool {
	return i.ledgerCurrent && !i.s.opts.NoSync && !slices.ContainsFunc(i.ledger.logs(), func(number uint64) bool { return number >= i.needed })
}

// checkEnd returns an error if the valid data of a file ends too early to be explained by a torn
// write. The last argument is the length up to which the file is known to have been synced, or 0 if
// that is unknown.
func (i *inspection) checkEnd(path string, x extent, confirmed int64) error {
	switch {
	case x.validEnd < confirmed && confirmed-x.validEnd > numberedHeader:
		return corrupt(path, x.validEnd, fmt.Sprintf("the disk had confirmed %d bytes", confirmed))
	case x.proven, x.later && confirmed == 0:
		return corrupt(path, x.validEnd, "valid records follow it")
	}
	return nil
}

func (i *inspection) logs() error {
	dir := cmp.Or(i.s.opts.WALDir, i.s.opts.Dir)
	names, err := i.s.opts.FS.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("logstore: %w", err)
	}
	var all []uint64
	for _, name := range names {
		if number, part, ok := wal.ParseLogFilename(name); ok && part == 0 {
			all = append(all, uint64(number))
		}
	}
	if len(all) == 0 && !i.needsNoLog() {
		return fmt.Errorf("%w: there is no write-ahead log in %s", ErrLost, dir)
	}
	slices.Sort(all)
	path := func(number uint64) string { return i.s.opts.FS.PathJoin(dir, fmt.Sprintf("%06d.log", number)) }
	for _, number := range i.ledger.logs() {
		if number >= i.needed && !slices.Contains(all, number) {
			return fmt.Errorf("%w: there is no %s", ErrLost, path(number))
		}
	}
	for _, number := range all {
		if number < i.needed {
			continue
		}
		if err := i.log(path(number), number, number == all[len(all)-1]); err != nil {
			return err
		}
	}
	return nil
}

// log checks one write-ahead log. Only the newest may be torn, because each log is closed before
// the next is created.
func (i *inspection) log(path string, number uint64, newest bool) error {
	batches := 0
	x, err := i.survey(path, uint32(number), func(at int64, head []byte) error {
		if len(head) < 12 {
			return corrupt(path, at, "a batch without a header")
		}
		first, count := binary.LittleEndian.Uint64(head), binary.LittleEndian.Uint32(head[8:])
		if i.next != 0 && first != i.next {
			return corrupt(path, at, fmt.Sprintf("operation %d should follow, and it is %d", i.next, first))
		}
		i.next = first + uint64(count)
		batches++
		return nil
	})
	if err != nil {
		return err
	}
	if !newest && (x.torn || batches > 0 && !x.closed) {
		return corrupt(path, x.validEnd, "the file ends there, but later files follow")
	}
	confirmed := i.ledger.claimed(false, number)
	if confirmed == 0 && i.ledger.written() && !x.afterSync {
		return nil
	}
	return i.checkEnd(path, x, confirmed)
}

// Field tags in a manifest record. If present, these fields come first and in this order.
const (
	tagComparer = 1
	tagLog      = 2
)

// neededLog returns the number of the oldest unflushed write-ahead log from the first bytes of a
// manifest record, or 0 if the record has no such field.
func neededLog(b []byte) (number uint64, ok bool) {
	uvarint := func() uint64 {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			b, ok = nil, false
			return 0
		}
		b = b[n:]
		return v
	}
	if len(b) == 0 {
		return 0, true
	}
	ok = true
	tag := uvarint()
	if tag == tagComparer {
		length := uvarint()
		if length > uint64(len(b)) {
			return 0, false
		}
		b = b[length:]
		if len(b) == 0 {
			return 0, ok
		}
		tag = uvarint()
	}
	if tag == tagLog {
		number = uvarint()
	}
	return number, ok
}

// Peek returns the consecutive entries from index low on, and stops once their size exceeds
// maxSize. Unlike IterateEntries, it may run while the replica overwrites its log: it leaves the
// cache of terms alone, and an unreadable command is no fatal error.
func (s *Store) Peek(shard, replica, low uint64, maxSize int) (entries []raftpb.Entry, err error) {
	last, err := s.Last(shard, replica)
	if err != nil || low > last {
		return nil, err
	}
	s.gate.RLock()
	defer s.gate.RUnlock()
	id := raftio.NodeInfo{ShardID: shard, ReplicaID: replica}
	var unreadable error
	err = s.scan(entryKey(id, low), entryKey(id, last+1), func(key, value []byte) (bool, error) {
		if len(key) != entryKeyLen {
			return false, fmt.Errorf("%w: key %x", ErrCorrupt, key)
		}
		next := low + uint64(len(entries))
		if binary.BigEndian.Uint64(key[replicaKeyLen:]) != next {
			return false, nil
		}
		var e raftpb.Entry
		if e, unreadable = s.entry(value, next); unreadable != nil {
			return false, nil
		}
		entries, maxSize = append(entries, e), maxSize-e.SizeUpperLimit()
		return maxSize >= 0, nil
	})
	if err == nil {
		err = unreadable
	}
	return entries, err
}
