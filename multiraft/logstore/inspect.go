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
)

// ErrLost means that files of the store are not where they were, or are others.
var ErrLost = errors.New("files of the raft log are missing")

// inspection looks at a store's files before Pebble opens them, because Pebble drops for good what
// it cannot read. It changes nothing, and finds that
//
//   - there is a store, if one must be there;
//   - the manifest can be read as far as it was synced;
//   - each write-ahead log that the manifest needs is there, and can be read as far as it was
//     synced, all but the newest to their ends;
//   - no batch is missing between the first and the last: they are numbered without gaps.
//
// What the disk has confirmed is known from the ledger. Directories of kvd's first release have
// none, and a loss of power may leave an old one; then a record that can be read behind one that
// cannot shows that this is not where a crash has ended the file.
type inspection struct {
	s      *Store
	ledger *ledger
	// needed is the number of the oldest write-ahead log that is not in tables yet.
	needed uint64
	// next is the number of the next operation, once there was a batch.
	next uint64
}

// inspect opens the ledger, and returns an error that wraps ErrLost or ErrCorrupt if the store must
// not be opened.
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

// corrupt says where a file is damaged.
func corrupt(path string, at int64, what string) error {
	return fmt.Errorf("%w: %s is damaged at byte %d: %s", ErrCorrupt, path, at, what)
}

// survey looks one file through.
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
	return i.judge(path, x, i.ledger.claimed(true, number))
}

// judge compares what can be read of a file that may end in the middle of a write with what was
// durable.
func (i *inspection) judge(path string, x extent, confirmed int64) error {
	switch {
	case x.sound < confirmed && confirmed-x.sound > numberedHeader:
		return corrupt(path, x.sound, fmt.Sprintf("the disk had confirmed %d bytes", confirmed))
	case x.proven, x.later && confirmed == 0:
		return corrupt(path, x.sound, "valid records follow it")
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
	if len(all) == 0 {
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

// log looks at one write-ahead log. Only the newest one may be torn: the others were closed before
// the next was begun.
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
		return corrupt(path, x.sound, "the file ends there, but later files follow")
	}
	return i.judge(path, x, i.ledger.claimed(false, number))
}

// Tags of a manifest's records, which come in this order ahead of all others.
const (
	tagComparer = 1
	tagLog      = 2
)

// neededLog reads from the beginning of a manifest's record which write-ahead logs are needed from
// there on; 0 if it does not tell.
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
