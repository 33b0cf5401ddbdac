package archive

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"runtime"
	"slices"
	"sync"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// frameHeader is the size of a frame's header, which holds a length and a checksum.
	frameHeader = 8
	// blockBytes is the approximate uncompressed size of a block, which is a group of changes that
	// is compressed together in a log file.
	blockBytes = 1 << 20
	// pointInTimeBytes is the approximate encoded size of an ArchiveMoment.
	pointInTimeBytes = 16
)

// compressing holds a token for each full block that is being compressed in the background. One
// core compresses fewer changes than a large cluster writes. All writers share the tokens, so the
// memory of those blocks does not grow with the number of tenants.
var compressing = make(chan struct{}, min(runtime.GOMAXPROCS(0), 4))

// sharedEncoder and sharedDecoder compress and decompress single frames. They are shared because
// creating one costs more than processing a typical file.
var (
	sharedEncoder = sync.OnceValues(func() (*zstd.Encoder, error) {
		return zstd.NewWriter(nil, zstd.WithEncoderConcurrency(cap(compressing)), zstd.WithWindowSize(blockBytes), zstd.WithLowerEncoderMem(true))
	})
	sharedDecoder = sync.OnceValues(func() (*zstd.Decoder, error) {
		return zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxPlain))
	})
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Writer builds a log file of the continuous backup in memory. The file consists of a single
// checksummed section, which the package documentation calls a part. A Writer may be abandoned at
// any time, because its background work ends without it.
type Writer struct {
	file bytes.Buffer
	// content receives the encoded records. It is either w.file itself, or a writer that encrypts
	// the records into w.file.
	content io.Writer
	sealed  io.Closer
	encoder *zstd.Encoder
	block   *kvdpb.ArchiveBlock
	pending int
	// queue holds the blocks that follow the content and precede block, in order.
	queue   []*queuedBlock
	last    int64
	changes uint64

	stateMs, previousStateMs int64
	compacted                int64
}

// queuedBlock is a full block that is compressed in the background.
type queuedBlock struct {
	plainBytes int
	// done is closed once frame and err are set.
	done  chan struct{}
	frame []byte
	err   error
}

// NewWriter starts a log file. The file is encrypted with the public keys in to, or unencrypted if
// to is nil.
func NewWriter(head *kvdpb.ArchiveHead, to *backuptarget.Recipients) (*Writer, error) {
	encoder, err := sharedEncoder()
	if err != nil {
		return nil, err
	}
	w := &Writer{encoder: encoder, block: &kvdpb.ArchiveBlock{}, last: head.From - 1}
	w.file.Write(make([]byte, partHeader))
	w.content = &w.file
	if to != nil {
		sealed, err := to.Writer(&w.file)
		if err != nil {
			return nil, fmt.Errorf("encrypt the backup: %w", err)
		}
		w.content, w.sealed = sealed, sealed
	}
	return w, w.frame(&kvdpb.ArchiveFrame{Frame: &kvdpb.ArchiveFrame_Head{Head: head}})
}

// frame appends a frame after all queued blocks.
func (w *Writer) frame(f *kvdpb.ArchiveFrame) error {
	b, err := compress(w.encoder, f)
	if err != nil {
		return err
	}
	if err := w.collect(0); err != nil {
		return err
	}
	_, err = w.content.Write(b)
	return err
}

func compress(encoder *zstd.Encoder, f *kvdpb.ArchiveFrame) ([]byte, error) {
	plain, err := proto.Marshal(f)
	if err != nil {
		return nil, err
	}
	return encodeFrame(encoder, make([]byte, 0, frameHeader+len(plain)/2), plain)
}

// enqueue starts to compress the current block in the background. Its waits need no context,
// because they depend only on compression.
func (w *Writer) enqueue() error {
	if err := w.collect(cap(compressing)); err != nil {
		return err
	}
	encoder, f := w.encoder, &kvdpb.ArchiveFrame{Frame: &kvdpb.ArchiveFrame_Block{Block: w.block}}
	q := &queuedBlock{plainBytes: w.pending, done: make(chan struct{})}
	w.queue, w.block, w.pending = append(w.queue, q), &kvdpb.ArchiveBlock{}, 0
	compressing <- struct{}{}
	go func() {
		q.frame, q.err = compress(encoder, f)
		<-compressing
		close(q.done)
	}()
	return nil
}

// collect moves the oldest queued blocks to the content, until at most keep remain.
func (w *Writer) collect(keep int) error {
	for len(w.queue) > keep {
		q := w.queue[0]
		<-q.done
		if q.err != nil {
			return q.err
		}
		if _, err := w.content.Write(q.frame); err != nil {
			return err
		}
		w.queue = slices.Delete(w.queue, 0, 1)
	}
	return nil
}

// Change adds a change. Changes must be added in revision order, and not be modified afterward.
func (w *Writer) Change(c *kvdpb.ArchiveChange) error {
	if c.Revision < w.last || c.Revision < 1 || len(c.Key) == 0 {
		return fmt.Errorf("write the backup: a change of %q at revision %d after revision %d", c.Key[:min(len(c.Key), 64)], c.Revision, w.last)
	}
	w.last = c.Revision
	w.changes++
	w.block.Changes = append(w.block.Changes, c)
	return w.more(len(c.Key) + len(c.Value) + pointInTimeBytes)
}

// PointInTime adds a record that says which revision was current at a given time.
func (w *Writer) PointInTime(m *kvdpb.ArchiveMoment) error {
	w.block.Moments = append(w.block.Moments, m)
	return w.more(pointInTimeBytes)
}

// State adds lease changes, the auth state and state hashes. Each argument may be nil.
func (w *Writer) State(leases *kvdpb.ArchiveLeases, auth *kvdpb.ArchiveAuth, hashes []*kvdpb.ArchiveHash) error {
	if leases == nil && auth == nil && len(hashes) == 0 {
		return nil
	}
	if err := w.flush(); err != nil {
		return err
	}
	w.block.Leases, w.block.Auth, w.block.Hashes = leases, auth, hashes
	return w.flush()
}

// Observed adds a change to leases, or to users and roles. at holds the revision and time at which
// the change was observed.
func (w *Writer) Observed(at *kvdpb.ArchiveObserved, leases *kvdpb.ArchiveLeases, auth *kvdpb.ArchiveAuth) error {
	if err := w.flush(); err != nil {
		return err
	}
	w.block.Observed, w.block.Leases, w.block.Auth = at, leases, auth
	return w.flush()
}

// Config adds the cluster's configuration.
func (w *Writer) Config(config *kvdpb.ArchiveConfig) error {
	if err := w.flush(); err != nil {
		return err
	}
	w.block.Config = config
	return w.flush()
}

// Link records two timestamps that let a restore detect a missing state file. A state file is a log
// file that has no revisions but changes users, roles or leases. See kvdpb.ArchiveEnd.
//   - stateMs is the time in this file's name, if this file is a state file.
//   - previousStateMs is the time in the name of the previous log file that remains in the backup,
//     if that file is a state file.
func (w *Writer) Link(stateMs, previousStateMs int64) {
	w.stateMs, w.previousStateMs = stateMs, previousStateMs
}

// Compacted records the cluster's compaction revision.
func (w *Writer) Compacted(revision int64) { w.compacted = revision }

func (w *Writer) more(bytes int) error {
	if w.pending += bytes; w.pending < blockBytes {
		return nil
	}
	return w.enqueue()
}

func (w *Writer) flush() error {
	if proto.Size(w.block) == 0 {
		return nil
	}
	err := w.frame(&kvdpb.ArchiveFrame{Frame: &kvdpb.ArchiveFrame_Block{Block: w.block}})
	w.block, w.pending = &kvdpb.ArchiveBlock{}, 0
	return err
}

// Size returns the approximate current size of the file in bytes.
func (w *Writer) Size() int64 {
	size := w.file.Len() + w.pending
	for _, q := range w.queue {
		select {
		case <-q.done:
			size += len(q.frame)
		default:
			size += q.plainBytes
		}
	}
	return int64(size)
}

// Finish completes the file, with to as its last revision, and returns its content.
func (w *Writer) Finish(to int64) ([]byte, error) {
	if to < w.last {
		return nil, fmt.Errorf("write the backup: revision %d is in a file that ends at %d", w.last, to)
	}
	if err := w.flush(); err != nil {
		return nil, err
	}
	end := &kvdpb.ArchiveEnd{To: to, Changes: w.changes, StateMs: w.stateMs, PreviousStateMs: w.previousStateMs, CompactRevision: w.compacted}
	if err := w.frame(&kvdpb.ArchiveFrame{Frame: &kvdpb.ArchiveFrame_End{End: end}}); err != nil {
		return nil, err
	}
	kind := plainPart
	if w.sealed != nil {
		kind = sealedPart
		if err := w.sealed.Close(); err != nil {
			return nil, err
		}
	}
	writePartHeader(w.file.Bytes(), kind)
	return w.file.Bytes(), nil
}

// encodeFrame compresses plain into a frame. It overwrites buffer.
func encodeFrame(encoder *zstd.Encoder, buffer, plain []byte) ([]byte, error) {
	b := encoder.EncodeAll(plain, append(buffer[:0], make([]byte, frameHeader)...))
	payload := b[frameHeader:]
	if len(payload) > maxFrame || len(plain) > maxPlain {
		return nil, fmt.Errorf("a change of %d bytes is too large for the backup", len(plain))
	}
	binary.BigEndian.PutUint32(b, uint32(len(payload)))
	binary.BigEndian.PutUint32(b[4:], crc32.Checksum(payload, castagnoli))
	return b, nil
}

// errNoFrame means that the input ended between two frames.
var errNoFrame = errors.New("a part has no end")

// frameDecoder reads frames into buffers that it reuses.
type frameDecoder struct {
	zstd    *zstd.Decoder
	payload bytes.Buffer
	plain   []byte
}

// next checks and decompresses a frame. The result is valid until the next call.
func (d *frameDecoder) next(r io.Reader) (_ []byte, err error) {
	var head [frameHeader]byte
	if _, err := io.ReadFull(r, head[:]); errors.Is(err, io.EOF) {
		return nil, errNoFrame
	} else if err != nil {
		return nil, fmt.Errorf("a frame is cut short: %w", err)
	}
	size := binary.BigEndian.Uint32(head[:])
	if size > maxFrame {
		return nil, fmt.Errorf("a frame of %d bytes", size)
	}
	// The length may be corrupt, so allocate only for the bytes that are there.
	d.payload.Reset()
	if _, err := io.CopyN(&d.payload, r, int64(size)); err != nil {
		return nil, fmt.Errorf("a frame is cut short: %w", err)
	}
	if crc32.Checksum(d.payload.Bytes(), castagnoli) != binary.BigEndian.Uint32(head[4:]) {
		return nil, errors.New("the checksum of a frame does not match")
	}
	if d.plain, err = d.zstd.DecodeAll(d.payload.Bytes(), d.plain[:0]); err != nil {
		return nil, fmt.Errorf("a frame cannot be decompressed: %w", err)
	}
	return d.plain, nil
}
