package extsort

import (
	"bufio"
	"bytes"
	"cmp"
	"container/heap"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/klauspost/compress/s2"
)

const (
	// checkEvery is the number of rows between two checks of the context.
	checkEvery = 256
	// maxRow is the maximum key or value length that is accepted from the file. It guards against a
	// corrupt length.
	maxRow = 1 << 30
)

// merge merges all sorted runs. It calls fn for each row in key order, passing the run reader that
// is positioned at that row.
func (s *Sorter) merge(ctx context.Context, fn func(*runReader) error) error {
	if err := s.spillAll(); err != nil {
		return err
	}
	h := &runHeap{}
	for i, run := range s.runs {
		r := &runReader{index: s.section(run, run.index, run.values), values: s.section(run, run.values, run.end), number: i, compressed: run.compressed}
		if err := r.next(); err != nil {
			return err
		}
		*h = append(*h, r)
	}
	heap.Init(h)
	for n := 0; h.Len() > 0; n++ {
		if n%checkEvery == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		r := (*h)[0]
		if err := fn(r); err != nil {
			return err
		}
		if r.index.left == 0 {
			heap.Pop(h)
			continue
		}
		if err := r.next(); err != nil {
			return err
		}
		heap.Fix(h, 0)
	}
	return nil
}

// section reads a byte range of the sorter's temporary file. It counts the unread bytes, so that a
// truncated file causes an error instead of silently losing rows.
type section struct {
	reader *bufio.Reader
	left   int64
}

// section returns a buffered reader for the bytes [from, to) of the file. Its buffer gets a share
// of Options.MergeBytes in proportion to the section's length.
func (s *Sorter) section(r run, from, to int64) section {
	share := float64(to-from) / float64(s.runs[len(s.runs)-1].end) * float64(s.opts.MergeBytes)
	size := min(max(int64(share), minBuffer), maxBuffer, to-from)
	var content io.Reader = io.NewSectionReader(s.file, from, to-from)
	if r.memory != nil {
		content = bytes.NewReader(r.memory.Bytes()[from-r.index : to-r.index])
	}
	return section{reader: bufio.NewReaderSize(content, int(size)), left: to - from}
}

// ReadByte implements io.ByteReader.
func (s *section) ReadByte() (byte, error) {
	s.left--
	return s.reader.ReadByte()
}

// read reads n bytes into buffer, which it grows if necessary.
func (s *section) read(buffer []byte, n int) ([]byte, error) {
	s.left -= int64(n)
	buffer = slices.Grow(buffer[:0], n)[:n]
	if _, err := io.ReadFull(s.reader, buffer); err != nil {
		return nil, readError(err)
	}
	return buffer, nil
}

// readError wraps an error from reading a run. It replaces io.EOF with io.ErrUnexpectedEOF, so that
// a caller cannot mistake it for the normal end of the rows.
func readError(err error) error {
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("extsort: read run: %w", err)
}

// runReader reads one sorted run of rows from the sorter's file.
type runReader struct {
	compressed    bool
	index, values section
	// number is the index of this sorted run in the file. Among rows with equal keys, the row from
	// the run with the lower index comes first.
	number   int
	key      []byte
	valueLen int
}

// next reads the key and the value length of the next row.
func (r *runReader) next() error {
	var lengths [2]uint64
	for i := range lengths {
		n, err := binary.ReadUvarint(&r.index)
		if err != nil {
			return readError(err)
		}
		if n > maxRow {
			return readError(fmt.Errorf("a row claims %d bytes", n))
		}
		lengths[i] = n
	}
	var err error
	r.key, err = r.index.read(r.key, int(lengths[0]))
	r.valueLen = int(lengths[1])
	return err
}

// readValue reads the current row's value. Values are read sequentially, so the caller must call it
// for every row or for none. packed is a buffer for the compressed value.
func (r *runReader) readValue(buffer []byte, packed *[]byte) ([]byte, error) {
	if !r.compressed || r.valueLen < minCompressed {
		return r.values.read(buffer, r.valueLen)
	}
	size, err := binary.ReadUvarint(&r.values)
	if err != nil || size > uint64(s2.MaxEncodedLen(r.valueLen)) {
		return nil, readError(cmp.Or(err, s2.ErrCorrupt))
	}
	if *packed, err = r.values.read(*packed, int(size)); err != nil {
		return nil, err
	}
	if n, err := s2.DecodedLen(*packed); err != nil || n != r.valueLen {
		return nil, readError(s2.ErrCorrupt)
	}
	return s2.Decode(buffer[:cap(buffer)], *packed)
}

// runHeap is a min-heap of run readers, ordered by the key of each reader's current row.
type runHeap []*runReader

func (h runHeap) Len() int { return len(h) }

func (h runHeap) Less(i, j int) bool {
	c := bytes.Compare(h[i].key, h[j].key)
	return c < 0 || (c == 0 && h[i].number < h[j].number)
}

func (h runHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }

// Push implements heap.Interface. A merge never calls it, because it only removes runs.
func (h *runHeap) Push(x any) { *h = append(*h, x.(*runReader)) }

// Pop implements heap.Interface.
func (h *runHeap) Pop() any {
	last := len(*h) - 1
	r := (*h)[last]
	*h = (*h)[:last]
	return r
}
