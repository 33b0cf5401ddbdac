package etcdfile

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
)

// writeBuffer is the size of the writes to a file or a stream.
const writeBuffer = 256 << 10

var errUnfinished = errors.New("the snapshot file is not finished")

// Writer writes a snapshot's bbolt database to a temporary file, which it does not sync. Use a
// Writer if the rows can be read only once. Otherwise a Stream avoids the file.
type Writer struct {
	file    *os.File
	buffer  *bufio.Writer
	encoder *encoder
	leases  []Lease
	// size is 0 until the database is finished.
	size int64
}

// Create creates a new database.
func Create(path string) (*Writer, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("create snapshot file: %w", err)
	}
	buffer := bufio.NewWriterSize(io.NewOffsetWriter(f, firstTreePage*pageSize), writeBuffer)
	return &Writer{file: f, buffer: buffer, encoder: newEncoder(buffer)}, nil
}

// Row adds a version of a key: its encoded revision and KeyValue. Rows come in revision order.
func (w *Writer) Row(rev, kv []byte) error {
	return writeError(w.encoder.rows.put(rev, kv))
}

// Lease adds a lease, in any order. It replaces an earlier lease with the same ID.
func (w *Writer) Lease(l Lease) error {
	w.leases = append(w.leases, l)
	return nil
}

// Finish writes the leases, the remaining buckets and the meta pages.
func (w *Writer) Finish(c *Contents) error {
	slices.SortStableFunc(w.leases, func(a, b Lease) int { return cmp.Compare(uint64(a.ID), uint64(b.ID)) })
	for i, l := range w.leases {
		if i+1 < len(w.leases) && w.leases[i+1].ID == l.ID {
			continue
		}
		if err := w.encoder.lease(l); err != nil {
			return writeError(err)
		}
	}
	layout, err := w.encoder.finish(c)
	if err == nil {
		err = w.buffer.Flush()
	}
	if err == nil {
		_, err = w.file.WriteAt(layout.metaPages(), 0)
	}
	if err == nil {
		w.leases, w.size = nil, layout.size()
	}
	return writeError(err)
}

func writeError(err error) error {
	if err != nil {
		return fmt.Errorf("write snapshot file: %w", err)
	}
	return nil
}

// Size returns the size of the finished database in bytes.
func (w *Writer) Size() (int64, error) {
	if w.size == 0 {
		return 0, errUnfinished
	}
	return w.size, nil
}

// WriteTo writes the finished database without a checksum, and stops early if ctx ends. The output
// begins with the bytes that [FirstPage] returns.
func (w *Writer) WriteTo(ctx context.Context, to io.Writer) error {
	if w.size == 0 {
		return errUnfinished
	}
	_, err := io.CopyN(&ctxWriter{ctx, to}, io.NewSectionReader(w.file, 0, w.size), w.size)
	return err
}

type ctxWriter struct {
	ctx context.Context
	w   io.Writer
}

func (c *ctxWriter) Write(b []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.w.Write(b)
}

// Close closes the file, finished or not. It may be called more than once.
func (w *Writer) Close() error {
	if err := w.file.Close(); !errors.Is(err, os.ErrClosed) {
		return err
	}
	return nil
}

// Source provides the rows and leases of a Stream. Each method may be called several times, and
// must list the same items every time.
type Source interface {
	// Rows lists the versions of keys in revision order, as Writer.Row takes them.
	Rows(ctx context.Context, add func(rev, kv []byte) error) error
	// RowSizes lists the same rows as the method Rows, but passes only the length of each encoded
	// KeyValue instead of its bytes.
	RowSizes(ctx context.Context, add func(rev []byte, size int) error) error
	// Leases lists the leases in the order of their IDs as unsigned numbers.
	Leases(ctx context.Context, add func(Lease) error) error
}

// Stream encodes a snapshot's bbolt database on the fly while it is sent, without storing it. It
// produces the same bytes as a Writer does from the same rows.
type Stream struct {
	source   Source
	contents *Contents
	layout   layout
}

// NewStream returns a Stream for the source. It makes a first pass over the row sizes to compute
// the database's size and root page, because the meta pages at the start of the file record them.
func NewStream(ctx context.Context, source Source, contents *Contents) (*Stream, error) {
	s, e := &Stream{source: source, contents: contents}, newEncoder(nil)
	err := source.RowSizes(ctx, func(rev []byte, size int) error {
		return e.rows.add(element{keyLen: len(rev), valueLen: size}, rev, nil)
	})
	if err == nil {
		s.layout, err = s.finish(ctx, e)
	}
	if err != nil {
		return nil, writeError(err)
	}
	return s, nil
}

func (s *Stream) finish(ctx context.Context, e *encoder) (layout, error) {
	if err := s.source.Leases(ctx, e.lease); err != nil {
		return layout{}, err
	}
	return e.finish(s.contents)
}

// Size returns the size of the database in bytes.
func (s *Stream) Size() int64 { return s.layout.size() }

// WriteTo writes the database without a checksum, and stops early if ctx ends. The output begins
// with the bytes that [FirstPage] returns.
func (s *Stream) WriteTo(ctx context.Context, to io.Writer) error {
	buffer := bufio.NewWriterSize(&ctxWriter{ctx, to}, writeBuffer)
	if _, err := buffer.Write(s.layout.metaPages()); err != nil {
		return err
	}
	e := newEncoder(buffer)
	if err := s.source.Rows(ctx, e.rows.put); err != nil {
		return err
	}
	written, err := s.finish(ctx, e)
	if err != nil {
		return err
	}
	if written != s.layout {
		return errors.New("the rows of the snapshot changed while it was sent")
	}
	return buffer.Flush()
}
