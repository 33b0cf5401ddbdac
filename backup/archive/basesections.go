package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/base/activity"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// baseFile locates a base snapshot.
type baseFile struct {
	Base
	from Place
	path string
}

// sectionReader reads the sections of a compressed base snapshot. It keeps the file open between
// consecutive sections.
type sectionReader struct {
	baseFile
	content io.ReadCloser
	stored  source
	// offset is where the bytes that open last returned end.
	offset int64
	frames frameDecoder
}

func (r *sectionReader) close() {
	if r.content != nil {
		_ = r.content.Close() // the file was only read
		r.content = nil
	}
}

// damaged returns a FileError, unless the storage has failed, in which case the file may be intact.
func (r *sectionReader) damaged(why string) error {
	if r.stored.err != nil {
		return asFileError(r.Name(), fmt.Errorf("read %s: %w", r.path, r.stored.err))
	}
	return &FileError{r.Name(), fmt.Errorf("%s: %w: %s", r.path, ErrDamaged, why)}
}

// open returns a byte range of the file. The previous range must have been read completely.
func (r *sectionReader) open(ctx context.Context, offset, length int64) (io.Reader, error) {
	if offset < 0 || length < 0 || length > r.Size-offset {
		return nil, r.damaged("it is cut short, or its index is corrupt")
	}
	if r.content == nil || offset != r.offset {
		r.close()
		content, err := r.from.Get(ctx, r.path)
		if err != nil {
			return nil, asFileError(r.Name(), fmt.Errorf("read %s: %w", r.path, err))
		}
		r.content, r.stored = content, source{r: content}
		if seeker, ok := content.(io.Seeker); ok {
			_, r.stored.err = seeker.Seek(offset, io.SeekStart)
		} else {
			_, err = io.CopyN(io.Discard, &r.stored, offset)
		}
		if err != nil || r.stored.err != nil {
			return nil, r.damaged("it is cut short")
		}
	}
	r.offset = offset + length
	return activity.From(ctx).Reader(io.LimitReader(&r.stored, length)), nil
}

func (r *sectionReader) readAll(ctx context.Context, offset, length int64) ([]byte, error) {
	content, err := r.open(ctx, offset, length)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(content)
	if err != nil || int64(len(b)) != length {
		return nil, r.damaged("it is cut short")
	}
	return b, nil
}

// index reads and validates the index at the end of the file.
func (r *sectionReader) index(ctx context.Context) (*kvdpb.ArchiveIndex, error) {
	footer, err := r.readAll(ctx, r.Size-baseFooter, baseFooter)
	if err != nil {
		return nil, err
	}
	offset, length := int64(binary.BigEndian.Uint64(footer)), int64(binary.BigEndian.Uint64(footer[8:]))
	padded := r.Size - sha256.Size - offset
	if length < 0 || length > min(padded, maxPlain) || padded-length > minBaseBytes {
		return nil, r.damaged("it does not end with an index")
	}
	stored, err := r.readAll(ctx, offset, padded)
	if err != nil {
		return nil, err
	}
	if sum := sha256.Sum256(stored); !bytes.HasSuffix(footer, sum[:]) {
		return nil, r.damaged("the SHA-256 of its index does not match")
	}
	index := &kvdpb.ArchiveIndex{}
	err = r.blocks(ctx, bytes.NewReader(stored[:length]), func(block []byte) error {
		if err := proto.Unmarshal(block, index); err != nil {
			return r.damaged("its index cannot be read")
		}
		return nil
	})
	if err == nil && (index.Revision != r.Revision || index.CompactRevision > r.Revision || index.Auth == nil) {
		err = r.damaged(fmt.Sprintf("its index, of revision %d, does not match its name", index.Revision))
	}
	return index, err
}

// section calls fn with each block of a section, after checking the block's own checksum.
func (r *sectionReader) section(ctx context.Context, s *kvdpb.ArchiveSection, fn func([]byte) error) error {
	content, err := r.open(ctx, s.Offset, s.Length)
	if err != nil {
		return err
	}
	sum := sha256.New()
	if err := r.blocks(ctx, io.TeeReader(content, sum), fn); err != nil {
		return err
	}
	if !bytes.Equal(sum.Sum(nil), s.Sha256) {
		return r.damaged("the SHA-256 of a section does not match")
	}
	return nil
}

func (r *sectionReader) blocks(ctx context.Context, content io.Reader, fn func([]byte) error) (err error) {
	if r.frames.zstd, err = sharedDecoder(); err != nil {
		return err
	}
	if r.Sealed {
		if content, err = r.from.Keys.Reader(content); err != nil {
			return r.undecryptable(err)
		}
	}
	for ctx.Err() == nil {
		block, err := r.frames.next(content)
		if errors.Is(err, errNoFrame) {
			return nil
		}
		if err != nil {
			return r.damaged(err.Error())
		}
		if err := fn(block); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// undecryptable explains a failure to decrypt. The index is checked before it is decrypted, so only
// the key can be at fault there. A key that fits the index fits every intact section.
func (r *sectionReader) undecryptable(err error) error {
	if atIndex := r.offset == r.Size-sha256.Size; atIndex {
		return fmt.Errorf("read %s: %w", r.path, err)
	}
	return r.damaged("a section cannot be decrypted")
}
