package archive

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash"
	"io"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// baseHeader begins a compressed base snapshot. It is text, because age and older releases of
	// kvctl quote the first line of a file that they cannot decrypt.
	baseMagic  = "kvdbase"
	baseHeader = baseMagic + "01 compressed snapshot: use kvctl backup restore, level 8 or later\n"
	// baseFooter is the size of the index's offset, length and checksum at the end of the file.
	baseFooter = 8 + 8 + sha256.Size
	// sectionBytes is the uncompressed size at which a new section begins within a shard.
	sectionBytes = 64 << 20
)

// BaseWriter streams a compressed base snapshot. It holds one block and the index in memory. Add
// all rows, then all leases, and then call Finish. After an error, the output must be discarded.
type BaseWriter struct {
	out          meter
	to           *backuptarget.Recipients
	encoder      *zstd.Encoder
	index        *kvdpb.ArchiveIndex
	sectionBytes int64

	// section is being written to content, which encrypts if sealed is not nil.
	section *kvdpb.ArchiveSection
	content io.Writer
	sealed  io.WriteCloser

	block, frame, lastKey []byte
}

// meter counts and hashes the bytes that it passes on.
type meter struct {
	to    io.Writer
	sum   hash.Hash
	bytes int64
}

func (m *meter) Write(b []byte) (int, error) {
	_, _ = m.sum.Write(b) // writing to a hash cannot fail
	m.bytes += int64(len(b))
	return m.to.Write(b)
}

// NewBaseWriter starts a base snapshot. It is encrypted to the given public keys, unless to is nil.
func NewBaseWriter(out io.Writer, to *backuptarget.Recipients) (*BaseWriter, error) {
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(blockBytes), zstd.WithEncoderCRC(false))
	if err != nil {
		return nil, err
	}
	w := &BaseWriter{out: meter{to: out, sum: sha256.New()}, to: to, encoder: encoder, index: &kvdpb.ArchiveIndex{}, sectionBytes: sectionBytes}
	_, err = io.WriteString(&w.out, baseHeader)
	return w, err
}

// Row adds a version of a key. Rows must come in key order, with each key's newest version first.
func (w *BaseWriter) Row(shard uint64, rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
	order := bytes.Compare(kv.Key, w.lastKey)
	if order < 0 || len(kv.Key) == 0 || w.index.Leases != nil {
		return fmt.Errorf("write the backup: key %.64q is out of order", kv.Key)
	}
	if order > 0 && (w.section == nil || w.section.Shard != shard || w.section.Bytes >= w.sectionBytes) {
		if err := w.begin(&kvdpb.ArchiveSection{Shard: shard, Start: separator(w.lastKey, kv.Key)}); err != nil {
			return err
		}
		w.index.Sections = append(w.index.Sections, w.section)
	}
	size := int64(len(kv.Key) + len(kv.Value))
	w.section.Bytes += size
	if order > 0 && !rev.Tombstone {
		w.section.LiveBytes += size
		w.section.Keys++
	}
	w.lastKey = append(w.lastKey[:0], kv.Key...)
	w.block = appendRow(w.block, rev, kv)
	return w.flushAbove(blockBytes)
}

// separator returns the shortest prefix of key that is greater than the previous key, if any.
func separator(previous, key []byte) []byte {
	if len(previous) == 0 {
		return nil
	}
	n := 0
	for n < len(previous) && previous[n] == key[n] {
		n++
	}
	return bytes.Clone(key[:n+1])
}

// Lease adds a lease.
func (w *BaseWriter) Lease(l etcdfile.Lease) error {
	if w.index.Leases == nil {
		w.index.Leases = &kvdpb.ArchiveSection{}
		if err := w.begin(w.index.Leases); err != nil {
			return err
		}
	}
	w.block = appendNumbers(w.block, l.ID, l.TTL)
	return w.flushAbove(blockBytes)
}

// Finish writes the index, without which the file cannot be read, and returns the file's size.
func (w *BaseWriter) Finish(revision int64, c *etcdfile.Contents) (size int64, err error) {
	w.index.Revision, w.index.CompactRevision = revision, c.CompactRevision
	if w.index.Auth, err = EncodeAuth(&c.Auth); err != nil {
		return 0, err
	}
	index := &kvdpb.ArchiveSection{}
	if err := w.begin(index); err != nil {
		return 0, err
	}
	if w.block, err = proto.Marshal(w.index); err != nil {
		return 0, err
	}
	if err := w.end(); err != nil {
		return 0, err
	}
	// The padding gives the file a size that no release reports as truncated.
	summed := w.out.bytes + baseFooter - sha256.Size
	padding := make([]byte, max(MinBaseBytes, (summed+sectorBytes-1)/sectorBytes*sectorBytes)-summed)
	tail := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(padding, uint64(index.Offset)), uint64(index.Length))
	if _, err := w.out.Write(tail); err != nil {
		return 0, err
	}
	_, err = w.out.Write(w.out.sum.Sum(nil))
	return w.out.bytes, err
}

// begin ends the current section and starts s.
func (w *BaseWriter) begin(s *kvdpb.ArchiveSection) (err error) {
	if err := w.end(); err != nil {
		return err
	}
	w.out.sum.Reset()
	w.section, w.content, s.Offset = s, &w.out, w.out.bytes
	if w.to != nil {
		w.sealed, err = w.to.Writer(&w.out)
		w.content = w.sealed
	}
	return err
}

func (w *BaseWriter) end() error {
	if w.section == nil {
		return nil
	}
	err := w.flushAbove(0)
	if err == nil && w.sealed != nil {
		err = w.sealed.Close()
	}
	w.section.Length, w.section.Sha256 = w.out.bytes-w.section.Offset, w.out.sum.Sum(nil)
	return err
}

// flushAbove writes the current block if it is larger than size.
func (w *BaseWriter) flushAbove(size int) (err error) {
	if len(w.block) <= size {
		return nil
	}
	if w.frame, err = encodeFrame(w.encoder, w.frame, w.block); err != nil {
		return err
	}
	w.block = w.block[:0]
	_, err = w.content.Write(w.frame)
	return err
}

// rowFunc receives a version of a key. The bytes are valid only during the call.
type rowFunc = func(etcdfile.Revision, *etcdfile.KeyValue) error

// appendRow encodes a version of a key: eight varints, the key and the value.
func appendRow(dst []byte, rev etcdfile.Revision, kv *etcdfile.KeyValue) []byte {
	deleted := int64(0)
	if rev.Tombstone {
		deleted = 1
	}
	dst = appendNumbers(dst, rev.Main, rev.Sub, deleted, rev.Main-kv.Create, kv.Version, kv.Lease, int64(len(kv.Key)), int64(len(kv.Value)))
	return append(append(dst, kv.Key...), kv.Value...)
}

// takeRow decodes and validates the first row of b. kv then points into b.
func takeRow(b []byte, kv *etcdfile.KeyValue) (rev etcdfile.Revision, rest []byte, ok bool) {
	var deleted, age, key, value int64
	b, ok = takeNumbers(b, &rev.Main, &rev.Sub, &deleted, &age, &kv.Version, &kv.Lease, &key, &value)
	if !ok || rev.Main < 1 || rev.Sub < 0 || key < 1 || value < 0 || value > int64(len(b))-key {
		return rev, nil, false
	}
	kv.Key, kv.Value, kv.Create, kv.Mod = b[:key:key], b[key:key+value:key+value], rev.Main-age, rev.Main
	if rev.Tombstone = deleted != 0; rev.Tombstone {
		*kv = etcdfile.KeyValue{Key: kv.Key}
	}
	return rev, b[key+value:], rev.Tombstone || age >= 0 && kv.Create >= 1 && kv.Version >= 1 && kv.Version <= kv.Mod
}

func appendNumbers(dst []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		dst = binary.AppendVarint(dst, n)
	}
	return dst
}

func takeNumbers(b []byte, numbers ...*int64) (rest []byte, ok bool) {
	for _, number := range numbers {
		var size int
		if *number, size = binary.Varint(b); size <= 0 {
			return nil, false
		}
		b = b[size:]
	}
	return b, true
}
