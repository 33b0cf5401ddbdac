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
// Pebble copies a row eight times on its way from the write-ahead log to a table, and writes it to
// disk at least twice. That is wasteful for a log entry, which is soon deleted. From cluster
// compatibility level 4 on, a large command is therefore written only once, to separate command
// files next to the write-ahead log. The code calls these files the spool, and such a command
// "filed".
//
// The entry's row in Pebble then holds the command's location (type place) instead of the command.
// A second row (kindFiled) holds only the location, so that Open finds all filed commands without
// scanning the logs.
//
// Invariants:
//  1. A command is durable before its rows are written. Its two rows are always written and deleted
//     in the same batch.
//  2. Whenever the lock Store.gate is not held, memory and disk agree. replica.mu.filed lists
//     exactly the replica's kindFiled rows, and none of them is beyond the end of its log. Each
//     spool file's count of live bytes is the total size of the listed commands in that file.
//  3. Only Store.tidy releases a spool file for reuse or removal. It selects the file while it
//     holds Store.gate exclusively, and then makes the deletion of all rows that referred to the
//     file durable. A reader holds Store.gate from reading a row until it has read the command.
//
// After any crash, every row on disk therefore refers to a complete command, and a mismatch means
// corruption.
//
// All replicas share the spool. A few commands of a rarely truncated log could therefore keep many
// files from being freed. Store.tidy prevents that by moving such commands back into their rows.

const (
	// filedBytes is the minimum size of a command that is stored in a separate command file (the
	// spool) instead of in Pebble.
	filedBytes = 8 << 10
	// Writing commands to the separate command files (the spool) costs an extra sync. A write
	// therefore uses these files only if the total size of its large commands meets two conditions:
	//
	//   - It is at least worthBytes.
	//   - It is at least what the disk could write during one sync, at assumedDiskRate bytes per
	//     second. This condition matters on slow disks.
	worthBytes      = 128 << 10
	assumedDiskRate = 200 << 20
)

// filed describes a log entry whose command is stored in a separate command file (the spool)
// instead of in Pebble.
type filed struct {
	index uint64
	place place
	in    *spoolFile
}

func (f filed) release() { f.in.live.Add(-int64(f.place.length)) }

// commandsToFile returns all large commands of the updates, or nil if they should be stored in
// Pebble instead of in the spool.
func (s *Store) commandsToFile(updates []raftpb.Update) (cmds [][]byte) {
	var sum int64
	for i := range updates {
		for j := range updates[i].EntriesToSave {
			if cmd := updates[i].EntriesToSave[j].Cmd; len(cmd) >= filedBytes {
				cmds, sum = append(cmds, cmd), sum+int64(len(cmd))
			}
		}
	}
	// The separate command files are not used with NoSync, because an entry's row in Pebble could
	// survive a power loss without its command.
	if sum < worthBytes || s.opts.NoSync || s.opts.Level == nil || s.opts.Level() < version.Level4 ||
		float64(sum) < assumedDiskRate*time.Duration(s.quickest.Load()).Seconds() {
		return nil
	}
	return cmds
}

// file writes large commands to the spool, and returns their locations in order.
// It returns nil if the spool is full.
func (s *Store) file(cmds [][]byte) ([]filed, error) {
	if len(cmds) == 0 {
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

// putFiledLocked adds to a batch the two rows of an entry whose command is in a separate command
// file: the entry without its command, and the command's location.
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

// cutFiledLocked deletes the entries at or after index whose commands are in separate command
// files.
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

// filedBelowLocked returns how many entries below index have their commands in separate command
// files.
func (r *replica) filedBelowLocked(index uint64) int {
	n := 0
	for n < len(r.mu.filed) && r.mu.filed[n].index < index {
		n++
	}
	return n
}

// releaseLocked removes the first n entries from the replica's list of commands in separate files,
// and marks their space as unused. Their rows must already have been deleted.
func (r *replica) releaseLocked(n int) {
	for _, f := range r.mu.filed[:n] {
		f.release()
	}
	r.mu.filed = slices.Delete(r.mu.filed, 0, n)
}

// entry decodes the row of a log entry. If the command is in a separate command file, entry reads
// it from there. The caller holds s.gate.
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

// readEntry decodes the row of a log entry, and reads its command from a separate command file if
// necessary. Unlike the method entry, it treats an unreadable command file as a fatal error, just
// like a corrupt Pebble table.
func (s *Store) readEntry(row []byte, index uint64) (raftpb.Entry, error) {
	e, err := s.entry(row, index)
	if err != nil && bytes.HasPrefix(row, []byte{filedMark}) {
		s.fatal(err)
	}
	return e, err
}

// openFiled opens the files of large commands (the spool) in dir, and frees the files that are no
// longer needed.
func (s *Store) openFiled(dir string) (err error) {
	if s.spool, err = openSpool(s.opts.FS, dir, s.opts.MemtableBytes); err != nil {
		return err
	}
	if err := s.loadFiled(); err != nil {
		return err
	}
	return s.tidy()
}

// loadFiled rebuilds each replica's list of the entries whose commands are in separate command
// files. It verifies the commands that follow each replica's snapshot, because the replica will
// read them at startup.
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

// tidy frees the command files that no log entry refers to. Small writes continue while it waits
// for the disk.
func (s *Store) tidy() error {
	s.filing.Lock()
	defer s.filing.Unlock()
	unneeded, err := s.unneededFiles()
	if len(unneeded) == 0 {
		return err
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

// unneededFiles returns the command files that no row or running read refers to. If the files hold
// mostly garbage, it first moves the live commands of the emptiest files into Pebble.
func (s *Store) unneededFiles() ([]*spoolFile, error) {
	s.gate.Lock()
	defer s.gate.Unlock()
	if s.unsure.Load() {
		return nil, nil
	}
	for f := s.spool.emptiest(); f != nil; f = s.spool.emptiest() {
		if err := s.unfile(f); err != nil {
			s.unsure.Store(true)
			return nil, err
		}
	}
	return s.spool.unneeded(), nil
}

// makeDurable returns once all earlier writes would survive a power loss.
func (s *Store) makeDurable() error {
	if s.opts.NoSync {
		// With NoSync, the write-ahead log is never synced. Flush the memtables instead, because
		// Pebble syncs the resulting tables even with NoSync.
		return s.db.Flush()
	}
	b := s.db.NewBatch()
	defer b.Close()
	if err := b.LogData(nil, nil); err != nil {
		return fmt.Errorf("logstore: %w", err)
	}
	return s.commit(b)
}

// unfile moves the live commands of a command file into the Pebble rows of their entries, so that
// the file can be freed. The caller holds s.gate exclusively.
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

// takeFiled removes the entries whose commands are in the given file from the replica's list, and
// returns them.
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
