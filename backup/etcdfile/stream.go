package etcdfile

import (
	"bufio"
	"context"
	"errors"
	"io"
)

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
