package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/extsort"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// baseReader reads a base snapshot of either format. Corruption is reported as a FileError, in a
// compressed base only when the corrupt part is read.
type baseReader struct {
	file baseFile
	// dir holds temporary files.
	dir string
	// contents has the compaction revision, and the users and roles.
	contents *etcdfile.Contents
	// index is set for a compressed base, and etcd for a base in etcd's format.
	index *kvdpb.ArchiveIndex
	etcd  *etcdfile.Reader
}

func openBase(ctx context.Context, from Place, line Timeline, b Base, dir string) (*baseReader, error) {
	r := &baseReader{file: baseFile{b, from, line.Prefix() + b.Name()}, dir: dir}
	sections := &sectionReader{baseFile: r.file}
	defer sections.close()
	head, err := sections.readAll(ctx, 0, int64(len(baseHeader)))
	sections.close()
	switch {
	case err != nil:
		return nil, err
	case !bytes.HasPrefix(head, []byte(baseMagic)):
		if r.etcd, err = openEtcdBase(ctx, from, line, b, dir); err != nil {
			return nil, err
		}
		if r.contents, err = r.etcd.Contents(ctx); err != nil {
			return nil, errors.Join(fmt.Errorf("%s: %w", b.Name(), err), r.Close())
		}
		return r, nil
	case string(head) != baseHeader:
		return nil, sections.corrupt(fmt.Sprintf("its header %q is corrupt, or needs a newer kvctl", head))
	}
	if r.index, err = sections.index(ctx); err != nil {
		return nil, err
	}
	r.contents = &etcdfile.Contents{CompactRevision: r.index.CompactRevision}
	r.contents.Auth, err = decodeAuth(r.index.Auth)
	return r, err
}

// Close releases the file.
func (r *baseReader) Close() error {
	if r.etcd == nil {
		return nil
	}
	return r.etcd.Close()
}

// size returns the approximate uncompressed size in bytes.
func (r *baseReader) size() (size int64) {
	if r.etcd != nil {
		return r.etcd.Size()
	}
	for _, s := range r.index.Sections {
		size += s.Bytes
	}
	return size
}

func (r *baseReader) leases(ctx context.Context, fn func(etcdfile.Lease) error) error {
	if r.etcd != nil {
		return r.etcd.Leases(ctx, fn)
	}
	if r.index.Leases == nil {
		return nil
	}
	sections := &sectionReader{baseFile: r.file}
	defer sections.close()
	return sections.section(ctx, r.index.Leases, func(block []byte) error {
		for len(block) > 0 {
			var l etcdfile.Lease
			var ok bool
			if block, ok = takeNumbers(block, &l.ID, &l.TTL); !ok || l.ID == 0 || l.TTL < 0 {
				return sections.corrupt("a lease is malformed")
			}
			if err := fn(l); err != nil {
				return err
			}
		}
		return nil
	})
}

// inKeyOrder reports whether rows lists the keys in order, with each key's newest version first.
// Otherwise it lists them in revision order, and includes the rows that only mark a revision.
func (r *baseReader) inKeyOrder() bool { return r.index != nil }

// rows lists all versions of the keys with a prefix, in the order in which they are stored.
func (r *baseReader) rows(ctx context.Context, prefix []byte, fn rowFunc) error {
	selected := func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		if len(kv.Key) > 0 && !bytes.HasPrefix(kv.Key, prefix) {
			return nil
		}
		return fn(rev, kv)
	}
	if r.etcd != nil {
		return r.etcd.Rows(ctx, selected)
	}
	sections := &sectionReader{baseFile: r.file}
	defer sections.close()
	var kv etcdfile.KeyValue
	var lastKey []byte
	var last etcdfile.Revision
	decode := func(block []byte) error {
		for len(block) > 0 {
			rev, rest, ok := takeRow(block, &kv)
			order := cmp.Or(bytes.Compare(kv.Key, lastKey), cmp.Compare(last.Main, rev.Main), cmp.Compare(last.Sub, rev.Sub))
			if !ok || order <= 0 || rev.Main > r.index.Revision {
				return sections.corrupt("a row is malformed or out of order")
			}
			block, last, lastKey = rest, rev, append(lastKey[:0], kv.Key...)
			if err := selected(rev, &kv); err != nil {
				return err
			}
		}
		return nil
	}
	for i, s := range r.index.Sections {
		before := i+1 < len(r.index.Sections) && bytes.Compare(r.index.Sections[i+1].Start, prefix) <= 0
		after := bytes.Compare(s.Start, prefix) > 0 && !bytes.HasPrefix(s.Start, prefix)
		if before || after {
			continue
		}
		if err := sections.section(ctx, s, decode); err != nil {
			return err
		}
	}
	return nil
}

// state lists versions of the keys with a prefix, such that the last one listed for each key is the
// one that was current at the revision. That version may be a deletion.
func (r *baseReader) state(ctx context.Context, prefix []byte, revision int64, fn rowFunc) error {
	var done []byte
	return r.rows(ctx, prefix, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		if len(kv.Key) == 0 || rev.Main > revision || r.inKeyOrder() && bytes.Equal(kv.Key, done) {
			return nil
		}
		done = append(done[:0], kv.Key...)
		return fn(rev, kv)
	})
}

// byRevision passes the rows that list reads from this snapshot to fn, in revision order. It may
// sort them on disk.
func (r *baseReader) byRevision(ctx context.Context, list func(context.Context, rowFunc) error, fn rowFunc) (err error) {
	if !r.inKeyOrder() {
		return list(ctx, fn)
	}
	sorter := extsort.New(extsort.Options{Dir: r.dir, Space: diskutil.ScratchDir(r.dir)})
	defer func() { err = errors.Join(err, sorter.Close()) }()
	var key, row []byte
	if err := list(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		key, row = etcdfile.AppendRevision(key[:0], rev), appendRow(row[:0], rev, kv)
		return sorter.Add(key, row)
	}); err != nil {
		return err
	}
	var kv etcdfile.KeyValue
	return sorter.Sort(ctx, func(_, row []byte) error {
		rev, _, ok := takeRow(row, &kv)
		if !ok {
			return errScratchCorrupt
		}
		return fn(rev, &kv)
	})
}

var errScratchCorrupt = errors.New("a temporary file is corrupt")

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

// corrupt returns a FileError, unless the storage has failed, in which case the file may be intact.
func (r *sectionReader) corrupt(why string) error {
	if r.stored.err != nil {
		return asFileError(r.Name(), fmt.Errorf("read %s: %w", r.path, r.stored.err))
	}
	return &FileError{r.Name(), fmt.Errorf("%s: %w: %s", r.path, ErrCorrupt, why)}
}

// open returns a byte range of the file. The previous range must have been read completely.
func (r *sectionReader) open(ctx context.Context, offset, length int64) (io.Reader, error) {
	if offset < 0 || length < 0 || length > r.Size-offset {
		return nil, r.corrupt("it is cut short, or its index is corrupt")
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
			return nil, r.corrupt("it is cut short")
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
		return nil, r.corrupt("it is cut short")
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
	if length < 0 || length > min(padded, maxPlain) || padded-length > MinBaseBytes {
		return nil, r.corrupt("it does not end with an index")
	}
	stored, err := r.readAll(ctx, offset, padded)
	if err != nil {
		return nil, err
	}
	if sum := sha256.Sum256(stored); !bytes.HasSuffix(footer, sum[:]) {
		return nil, r.corrupt("the SHA-256 of its index does not match")
	}
	index := &kvdpb.ArchiveIndex{}
	err = r.blocks(ctx, bytes.NewReader(stored[:length]), func(block []byte) error {
		if err := proto.Unmarshal(block, index); err != nil {
			return r.corrupt("its index cannot be read")
		}
		return nil
	})
	if err == nil && (index.Revision != r.Revision || index.CompactRevision > r.Revision || index.Auth == nil) {
		err = r.corrupt(fmt.Sprintf("its index, of revision %d, does not match its name", index.Revision))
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
		return r.corrupt("the SHA-256 of a section does not match")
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
			return r.corrupt(err.Error())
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
	return r.corrupt("a section cannot be decrypted")
}
