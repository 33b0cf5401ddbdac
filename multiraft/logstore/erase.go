package logstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/wal"

	"github.com/kvd-io/kvd/internal/pebbleutil"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// erasePoll is the longest pause between checks whether Pebble has deleted obsolete files.
const erasePoll = 10 * time.Millisecond

// Erase rewrites or deletes every file that holds an entry that was removed before the call:
// command files, tables and write-ahead logs. It changes no replica's log, and writes continue
// meanwhile. The caller must wait for it before calling Erase again or closing the store.
func (s *Store) Erase(ctx context.Context) error {
	// Estimate the disk space needed. The live commands move from the command files into Pebble's
	// tables, and then all tables are rewritten.
	needed := s.db.Metrics().Total().TablesSize + 2*s.spool.liveBytes()
	if err := pebbleutil.CheckSpace(s.opts.FS, s.opts.Dir, needed); err != nil {
		return err
	}
	if err := s.eraseCommandFiles(ctx); err != nil {
		return fmt.Errorf("replace command files: %w", err)
	}
	if err := s.eraseWriteAheadLogs(ctx); err != nil {
		return fmt.Errorf("replace write-ahead logs: %w", err)
	}
	err := pebbleutil.EraseDeletedRows(s.db, pebble.DefaultComparer, func() error {
		if err := ctx.Err(); err != nil {
			return err
		}
		// Run the compaction without cancellation, because Pebble can panic if a waiting compaction
		// is canceled.
		return s.db.Compact(context.WithoutCancel(ctx), []byte{0}, []byte{0xff}, false)
	})
	if err != nil {
		return fmt.Errorf("rewrite tables: %w", err)
	}
	for delay := timeutil.NewBackoff(time.Millisecond, erasePoll); s.db.Metrics().Table.ObsoleteCount > 0; {
		if !delay.Wait(ctx) {
			return ctx.Err()
		}
	}
	return nil
}

// eraseCommandFiles removes all existing files of large commands, after it has moved their live
// commands into Pebble. It blocks writes for only one file at a time.
func (s *Store) eraseCommandFiles(ctx context.Context) error {
	files, err := s.spool.seal()
	if err != nil {
		return err
	}
	for _, f := range files {
		if err := errors.Join(ctx.Err(), s.vacate(f)); err != nil {
			return err
		}
	}
	return s.tidy()
}

// vacate moves the commands that are still needed from a command file into Pebble. The file must be
// sealed, so that it gets no new commands.
func (s *Store) vacate(f *spoolFile) error {
	s.filing.Lock()
	defer s.filing.Unlock()
	s.gate.Lock()
	defer s.gate.Unlock()
	if s.unsure.Load() {
		return errors.New("an earlier write has failed")
	}
	err := s.unfile(f)
	s.unsure.Store(err != nil)
	return err
}

// seal stops all writing to the existing command files, and returns them. Store.tidy removes each
// sealed file once no log entry refers to it.
func (p *spool) seal() (files []*spoolFile, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.mu.files {
		f.sealed, f.used = true, max(f.used, 1)
		files = append(files, f)
	}
	p.mu.spares = nil
	return files, p.closeLocked()
}

func (p *spool) liveBytes() (sum int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.mu.files {
		sum += f.live.Load()
	}
	return sum
}

// eraseWriteAheadLogs flushes the database repeatedly, until all existing write-ahead logs are
// gone. One flush is not enough, because Pebble keeps several obsolete logs for recycling, and each
// flush removes only one of them.
func (s *Store) eraseWriteAheadLogs(ctx context.Context) error {
	fs := s.opts.FS.(*notingFS)
	fs.erasing.Store(true)
	defer fs.erasing.Store(false)
	var fresh wal.NumWAL // number of the first WAL file that is known not to be recycled
	for range 4 * memtables {
		if err := s.db.Flush(); err != nil {
			return err
		}
		names, err := fs.List(cmp.Or(s.opts.WALDir, s.opts.Dir))
		if err != nil {
			return err
		}
		var logs []wal.NumWAL
		for _, name := range names {
			if number, _, ok := wal.ParseLogFilename(name); ok {
				logs = append(logs, number)
			}
		}
		if len(logs) == 0 {
			return ErrLost
		}
		if fresh = cmp.Or(fresh, slices.Max(logs)); slices.Min(logs) >= fresh {
			return nil
		}
		if !timeutil.Sleep(ctx, erasePoll) {
			return ctx.Err()
		}
	}
	return fmt.Errorf("logs before number %d are still in use", fresh)
}
