package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/version"
)

// Large commands
//
// Pebble copies a row eight times on its way through the write-ahead log into a table, and writes
// it to the disk twice or more, only for it to be deleted a moment later. So from level 4 on large
// commands are filed: written once, into the spool beside the write-ahead log. The row of such an
// entry has the place instead of the command, and a second row (kindFiled) has the place alone, so
// that a start finds all places without reading the logs.
//
//  1. A command is durable before its rows are written, and the two rows come and go in one batch.
//  2. replica.mu.filed lists the replica's rows of kindFiled, none behind the end of its log, and a
//     file's live bytes are the sum of those listed. That holds whenever nobody has Store.gate.
//  3. A file is written anew or removed only by tidy, which has the gate alone, after it has made
//     durable that no row names it. Who reads an entry has the gate from row to command.
//
// So whenever the process or the machine ends, every row on disk names a command that is whole, and
// anything else is damage. Since all replicas share the files, a log that is seldom shortened could
// hold many of them for a few commands: tidy moves those into their rows.

const (
	// filedBytes is from what length on a command is worth a place.
	filedBytes = 8 << 10
	// Filing takes one more sync. The commands of one write are worth that from worthBytes on, and
	// on a slow disk if they are as many as it would write at worthRate in the time of a sync.
	worthBytes = 128 << 10
	worthRate  = 200 << 20
)

// filed is an entry whose command is in the spool.
type filed struct {
	index uint64
	place place
	in    *spoolFile
}

func (f filed) release() { f.in.live.Add(-int64(f.place.length)) }

// file writes the large commands of the updates into the spool, in their order: all or none.
func (s *Store) file(updates []raftpb.Update) ([]filed, error) {
	var cmds [][]byte
	var sum int64
	for i := range updates {
		for j := range updates[i].EntriesToSave {
			if cmd := updates[i].EntriesToSave[j].Cmd; len(cmd) >= filedBytes {
				cmds, sum = append(cmds, cmd), sum+int64(len(cmd))
			}
		}
	}
	// Without syncs a row could outlive a loss of power and its command not.
	if sum < worthBytes || s.opts.NoSync || s.opts.Level == nil || s.opts.Level() < version.Level4 ||
		float64(sum) < worthRate*time.Duration(s.quickest.Load()).Seconds() {
		return nil, nil
	}
	s.commits.Begin()
	defer s.commits.End()
	all, err := s.spool.write(cmds)
	if err != nil {
		return nil, fmt.Errorf("logstore: writing: %w", err)
	}
	return all, nil
}

// putFiledLocked adds the rows of an entry whose command was filed.
func (r *replica) putFiledLocked(b *pebble.Batch, e raftpb.Entry, f filed) error {
	f.index, e.Cmd = e.Index, nil
	rest, err := e.Marshal()
	if err != nil {
		return fmt.Errorf("logstore: encoding an entry: %w", err)
	}
	r.mu.filed = append(r.mu.filed, f)
	row := appendPlace([]byte{filedMark}, f.place)
	return errors.Join(b.Set(filedKey(r.id, f.index), row[1:], nil), b.Set(entryKey(r.id, f.index), append(row, rest...), nil))
}

// cutFiledLocked deletes the filed entries from an index on.
func (r *replica) cutFiledLocked(b *pebble.Batch, index uint64) error {
	for n := len(r.mu.filed); n > 0 && r.mu.filed[n-1].index >= index; n-- {
		f := r.mu.filed[n-1]
		if err := errors.Join(b.Delete(filedKey(r.id, f.index), nil), b.Delete(entryKey(r.id, f.index), nil)); err != nil {
			return fmt.Errorf("logstore: %w", err)
		}
		f.release()
		r.mu.filed = r.mu.filed[:n-1]
	}
	return nil
}

// filedBelowLocked is how many filed entries lie below an index.
func (r *replica) filedBelowLocked(index uint64) int {
	n := 0
	for n < len(r.mu.filed) && r.mu.filed[n].index < index {
		n++
	}
	return n
}

// releaseLocked forgets the first n filed entries, whose rows were deleted.
func (r *replica) releaseLocked(n int) {
	for _, f := range r.mu.filed[:n] {
		f.release()
	}
	r.mu.filed = slices.Delete(r.mu.filed, 0, n)
}

// entry decodes the row of an entry, and fetches its command if that is filed. The gate is held.
func (s *Store) entry(row []byte, index uint64) (raftpb.Entry, error) {
	row, ok := bytes.CutPrefix(row, []byte{filedMark})
	if !ok {
		return decodeEntry(row, index)
	}
	at, err := decodePlace(row[:min(len(row), placeLen)])
	if err != nil {
		return raftpb.Entry{}, err
	}
	e, err := decodeEntry(row[placeLen:], index)
	if err == nil {
		e.Cmd, err = s.spool.read(at)
	}
	return e, err
}

// readEntry is entry for a store that is in use, which damage ends as that of a table does.
func (s *Store) readEntry(row []byte, index uint64) (raftpb.Entry, error) {
	e, err := s.entry(row, index)
	if err != nil && bytes.HasPrefix(row, []byte{filedMark}) {
		s.fatal(err)
	}
	return e, err
}

// openFiled opens the spool in dir, and frees what a former run has left there.
func (s *Store) openFiled(dir string) (err error) {
	if s.spool, err = openSpool(s.opts.FS, dir, s.opts.MemtableBytes); err != nil {
		return err
	}
	if err := s.loadFiled(); err != nil {
		return err
	}
	return s.tidy()
}

// loadFiled finds the filed entries, and looks whether those are sound that
// their replicas are about to read.
func (s *Store) loadFiled() error {
	return s.scan([]byte{kindFiled}, []byte{kindFiled + 1}, func(key, value []byte) (bool, error) {
		if len(key) != entryKeyLen {
			return false, fmt.Errorf("%w: key %x", ErrCorrupt, key)
		}
		id, err := parseReplicaKey(key[:replicaKeyLen])
		if err != nil {
			return false, err
		}
		r, err := s.replica(id)
		if err != nil {
			return false, err
		}
		f := filed{index: binary.BigEndian.Uint64(key[replicaKeyLen:])}
		if f.place, err = decodePlace(value); err != nil {
			return false, err
		}
		if f.in, err = s.spool.claim(f.place); err != nil {
			return false, err
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.mu.filed = append(r.mu.filed, f)
		if f.index > r.mu.snapshot {
			s.growLocked(r, int64(f.place.length))
			_, err = s.spool.read(f.place)
		}
		return true, err
	})
}

// tidy frees the files that no entry needs, and those that few need if there are many such.
func (s *Store) tidy() error {
	s.gate.Lock()
	defer s.gate.Unlock()
	if s.unsure.Load() {
		return nil
	}
	for f := s.spool.emptiest(); f != nil; f = s.spool.emptiest() {
		if err := s.unfile(f); err != nil {
			s.unsure.Store(true)
			return err
		}
	}
	unneeded := s.spool.unneeded()
	if len(unneeded) == 0 {
		return nil
	}
	if err := s.makeDurable(); err != nil {
		return err
	}
	for _, f := range unneeded {
		if err := s.spool.retire(f); err != nil {
			return fmt.Errorf("logstore: %w", err)
		}
	}
	return nil
}

// makeDurable returns when all that was written before outlives the machine.
func (s *Store) makeDurable() error {
	if s.opts.NoSync {
		// Tables are synced even so.
		return s.db.Flush()
	}
	b := s.db.NewBatch()
	defer b.Close()
	if err := b.LogData(nil, nil); err != nil {
		return fmt.Errorf("logstore: %w", err)
	}
	return s.commit(b)
}

// unfile moves the commands that are needed of a file into their rows. The gate is held alone.
func (s *Store) unfile(file *spoolFile) error {
	b := s.db.NewBatch()
	defer b.Close()
	s.mu.RLock()
	defer s.mu.RUnlock()
	for id, r := range s.mu.replicas {
		for _, f := range r.takeFiled(file) {
			if err := s.putBack(b, id, f.index); err != nil {
				return err
			}
			f.release()
		}
	}
	if live := file.live.Load(); live != 0 {
		return fmt.Errorf("logstore: %d bytes of %s are needed by no entry", live, s.spool.path(file.number))
	}
	if err := b.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("logstore: writing: %w", err)
	}
	return nil
}

// takeFiled takes the entries whose commands lie in a file off the replica's list.
func (r *replica) takeFiled(file *spoolFile) (taken []filed) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.filed = slices.DeleteFunc(r.mu.filed, func(f filed) bool {
		if f.in == file {
			taken = append(taken, f)
		}
		return f.in == file
	})
	return taken
}

func (s *Store) putBack(b *pebble.Batch, id raftio.NodeInfo, index uint64) error {
	return s.get(entryKey(id, index), func(row []byte) error {
		e, err := s.readEntry(row, index)
		if err == nil {
			_, err = putEntry(b, id, &e)
		}
		if err == nil {
			err = b.Delete(filedKey(id, index), nil)
		}
		return err
	})
}
