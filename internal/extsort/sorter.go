package extsort

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/klauspost/compress/s2"
)

// Options configure a Sorter.
type Options struct {
	// Dir is the directory for the sorter's temporary file. Empty means the system's default.
	Dir string
	// Bytes limits the memory for buffered rows. 0 means DefaultBytes.
	Bytes int
	// MergeBytes is the total memory for read buffers while the sorted rows are merged. 0 means
	// DefaultMergeBytes.
	MergeBytes int
	// Space limits the temporary file. It may be nil.
	Space Space
	// MemoryFallback keeps the remaining rows in memory if the file cannot be created or grow.
	MemoryFallback bool
}

// Space decides whether a temporary file may grow.
type Space interface {
	// Allow returns an error if that many more bytes must not be written.
	Allow(bytes int64) error
}

// Defaults of Options.
const (
	DefaultBytes      = 12 << 20
	DefaultMergeBytes = 12 << 20
)

const (
	// minBuffer and maxBuffer limit the size of one read or write buffer.
	minBuffer = 1 << 10
	maxBuffer = 256 << 10
	// rowOverhead is the memory that a row takes in addition to its bytes.
	rowOverhead = 32
	// minCompressed is the size from which a value is compressed. Such a value is preceded by its
	// compressed size.
	minCompressed = 512
	// Runs are not compressed while plainFactor times the file's size is still available.
	// Compression makes a snapshot of large values take half as long again.
	plainFactor = 8
)

// Sorter takes rows in any order and returns them sorted by key. It is not safe for concurrent use.
type Sorter struct {
	opts Options
	// filling is the buffer to which Add appends rows. spilling is the buffer that a background
	// goroutine is writing to the file in sorted order.
	filling, spilling buffer
	// spilled receives the result of the background goroutine that writes a sorted buffer to the
	// file. It is nil if no such goroutine is running. Until the result is received, only that
	// goroutine may use s.spilling, s.file and s.runs.
	spilled chan error
	// err is the first error from writing a sorted run to the file.
	err error
	// file is the temporary file that holds the sorted batches of rows (runs). It is nil until the
	// first batch is written.
	file *os.File
	runs []run
	// linked is set if the file could not be removed while it is open.
	linked bool
	// outgrown is set once the rows have outgrown the buffer.
	outgrown bool
}

// buffer holds rows in memory.
type buffer struct {
	rows  []row
	arena []byte
}

// row locates one row in a buffer's arena, by its offset and the lengths of its key and value.
// number is the insertion order, which keeps the sort stable.
type row struct{ at, key, value, number int }

func (b *buffer) key(r row) []byte { return b.arena[r.at : r.at+r.key] }

func (b *buffer) value(r row) []byte { return b.arena[r.at+r.key : r.at+r.key+r.value] }

func (b *buffer) sort() {
	slices.SortFunc(b.rows, func(x, y row) int { return cmp.Or(bytes.Compare(b.key(x), b.key(y)), x.number-y.number) })
}

// each calls fn with the rows in key order.
func (b *buffer) each(ctx context.Context, fn func(key, value []byte) error) error {
	b.sort()
	for n, r := range b.rows {
		if n%checkEvery == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		if err := fn(b.key(r), b.value(r)); err != nil {
			return err
		}
	}
	return nil
}

// run is one sorted batch of rows in the temporary file. It starts with an index, which holds each
// row's key length, value length and key. The values follow the index, so that a merge can list
// keys without reading values.
type run struct {
	index, values, end int64
	compressed         bool
	// memory holds the bytes from index to end if they are not in the file.
	memory *bytes.Buffer
}

// New returns an empty sorter.
func New(o Options) *Sorter {
	o.Bytes, o.MergeBytes = cmp.Or(o.Bytes, DefaultBytes), cmp.Or(o.MergeBytes, DefaultMergeBytes)
	return &Sorter{opts: o}
}

// Add adds a row; the bytes are copied. A write error may be reported only by a later call.
func (s *Sorter) Add(key, value []byte) error {
	b, limit := &s.filling, s.opts.Bytes/2
	if len(b.arena)+(len(b.rows)+1)*rowOverhead+len(key)+len(value) > limit {
		s.outgrown = true
		if err := s.startSpill(); err != nil {
			return err
		}
	}
	if len(b.arena) > maxBuffer && cap(b.arena) < limit || len(b.arena) == 0 && cap(b.arena) > 2*limit {
		// Unless there are few rows, allocate the full size at once, because growing the slice with
		// append would take twice the memory.
		b.arena = append(make([]byte, 0, limit), b.arena...)
	}
	b.rows = append(b.rows, row{at: len(b.arena), key: len(key), value: len(value), number: len(b.rows)})
	b.arena = append(append(b.arena, key...), value...)
	return nil
}

// create creates the temporary file if there is none. The file is unlinked at once, so that not
// even a crash leaves it behind.
func (s *Sorter) create() (err error) {
	if s.file != nil {
		return nil
	}
	if s.file, err = os.CreateTemp(s.opts.Dir, "kvd-sort-"); err != nil {
		return fmt.Errorf("extsort: create file: %w", err)
	}
	s.linked = os.Remove(s.file.Name()) != nil
	return nil
}

// startSpill waits until the previous sorted run is written. It then swaps the buffers, and starts
// writing the buffered rows as the next run in the background.
func (s *Sorter) startSpill() error {
	if err := s.waitForSpill(); err != nil || len(s.filling.rows) == 0 {
		return err
	}
	s.filling, s.spilling = buffer{rows: s.spilling.rows[:0], arena: s.spilling.arena[:0]}, s.filling
	spilled := make(chan error, 1)
	s.spilled = spilled
	go func() { spilled <- s.spill(&s.spilling) }()
	return nil
}

func (s *Sorter) waitForSpill() error {
	if s.spilled != nil {
		s.err, s.spilled = <-s.spilled, nil
	}
	return s.err
}

// spillAll writes all buffered rows to the temporary file, and frees the buffers.
func (s *Sorter) spillAll() error {
	err := cmp.Or(s.startSpill(), s.waitForSpill())
	s.filling, s.spilling = buffer{}, buffer{}
	return err
}

// reserve prepares the temporary file for the rows of a buffer.
func (s *Sorter) reserve(b *buffer) error {
	if s.opts.Space != nil {
		if err := s.opts.Space.Allow(int64(len(b.arena) + len(b.rows)*rowOverhead)); err != nil {
			return err
		}
	}
	return s.create()
}

// spill sorts the rows of a buffer, and appends them to the temporary file as one sorted run.
func (s *Sorter) spill(b *buffer) error {
	err := s.reserve(b)
	if err != nil && !s.opts.MemoryFallback {
		return err
	}
	b.sort()
	var last run
	if len(s.runs) > 0 {
		last = s.runs[len(s.runs)-1]
	}
	at, written := last.end, run{index: last.end}
	w := bufio.NewWriterSize(s.file, min(max(s.opts.Bytes, minBuffer), maxBuffer))
	if err != nil || last.memory != nil { // the file must have no gaps
		written.memory = &bytes.Buffer{}
		w.Reset(written.memory)
	}
	written.compressed = written.memory != nil || s.opts.Space != nil && s.opts.Space.Allow(plainFactor*(at+int64(len(b.arena)))) != nil
	write := func(data []byte) {
		at += int64(len(data))
		_, _ = w.Write(data) // Flush returns the first error
	}
	for _, r := range b.rows {
		write(binary.AppendUvarint(binary.AppendUvarint(w.AvailableBuffer(), uint64(r.key)), uint64(r.value)))
		write(b.key(r))
	}
	written.values = at
	var packed []byte
	for _, r := range b.rows {
		if !written.compressed || r.value < minCompressed {
			write(b.value(r))
			continue
		}
		//lint:ignore SA1019 kvd needs S2 for its other formats anyway
		packed = s2.Encode(packed[:cap(packed)], b.value(r))
		write(binary.AppendUvarint(w.AvailableBuffer(), uint64(len(packed))))
		write(packed)
	}
	written.end = at
	if err := w.Flush(); err != nil {
		return fmt.Errorf("extsort: write run: %w", err)
	}
	s.runs = append(s.runs, written)
	return nil
}

// Sort calls fn with all rows in order. The bytes are valid only during the call. Sort may be
// called again, but nothing may be added afterward.
func (s *Sorter) Sort(ctx context.Context, fn func(key, value []byte) error) error {
	if !s.outgrown {
		return s.filling.each(ctx, fn)
	}
	var value, packed []byte
	return s.merge(ctx, func(r *runReader) (err error) {
		if value, err = r.readValue(value, &packed); err != nil {
			return err
		}
		return fn(r.key, value)
	})
}

// SortSizes is like Sort, but passes only the length of each value, and reads no values.
func (s *Sorter) SortSizes(ctx context.Context, fn func(key []byte, size int) error) error {
	if !s.outgrown {
		return s.filling.each(ctx, func(key, value []byte) error { return fn(key, len(value)) })
	}
	return s.merge(ctx, func(r *runReader) error { return fn(r.key, r.valueLen) })
}

// Close removes the sorter's temporary file.
func (s *Sorter) Close() error {
	_ = s.waitForSpill() // the rows are discarded
	f := s.file
	s.filling, s.spilling, s.runs, s.file = buffer{}, buffer{}, nil, nil
	if f == nil {
		return nil
	}
	if !s.linked {
		return f.Close()
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}
