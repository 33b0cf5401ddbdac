package archive

import (
	"bufio"
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxFrame and maxPlain limit the compressed and uncompressed size of a frame. Both are far
	// above the maximum request size.
	maxFrame = 256 << 20
	maxPlain = 512 << 20
)

// ErrCorrupt means that a backup file is corrupt.
var ErrCorrupt = errors.New("the file is damaged")

// Reader reads and validates a log file of the continuous backup.
type Reader struct {
	*partReader
	keys    *backuptarget.Identities
	decoder *frameDecoder
	// part is the section of the log file that is being read, or nil between parts. frames reads
	// the part's content.
	part    *part
	frames  *bufio.Reader
	head    *kvdpb.ArchiveHead
	last    int64
	changes uint64
}

// NewReader returns a reader for a log file. name is used in errors. keys decrypts encrypted parts,
// and may be nil.
func NewReader(content io.Reader, name string, keys *backuptarget.Identities) (*Reader, error) {
	decoder, err := sharedDecoder()
	if err != nil {
		return nil, err
	}
	return &Reader{partReader: newPartReader(content, name), keys: keys, decoder: &frameDecoder{zstd: decoder}}, nil
}

// Next returns the next frame of the log file. Each part of the file consists of a head frame, any
// number of block frames and an end frame. Next returns io.EOF once the whole file has been read
// and verified. Frames may have fields from newer releases.
func (r *Reader) Next() (*kvdpb.ArchiveFrame, error) {
	if r.part == nil {
		return r.begin()
	}
	f, err := r.frame()
	if err != nil {
		return nil, err
	}
	switch {
	case f.GetEnd() != nil:
		return f, r.end(f.GetEnd())
	case f.GetBlock() == nil:
		return nil, r.corrupt("a frame is neither a block nor the end")
	}
	for _, c := range f.GetBlock().Changes {
		if c.Revision < max(r.last, r.head.From) || len(c.Key) == 0 ||
			(!c.Deleted && (c.CreateRevision < 1 || c.CreateRevision > c.Revision || c.Version < 1)) {
			return nil, r.corrupt("a change at revision %d after %d is malformed", c.Revision, r.last)
		}
		r.last = c.Revision
		r.changes++
	}
	return f, nil
}

// begin opens the log file's next checksummed section (part), and returns the section's header
// record.
func (r *Reader) begin() (*kvdpb.ArchiveFrame, error) {
	p, err := r.next()
	if err != nil {
		return nil, err
	}
	content := p.content
	switch p.kind {
	case plainPart:
	case sealedPart:
		if content, err = r.open(content); err != nil {
			return nil, err
		}
	default:
		return nil, r.corrupt("a part of kind %d", p.kind)
	}
	r.part, r.frames = p, bufio.NewReaderSize(content, 64<<10)
	f, err := r.frame()
	if err != nil {
		return nil, err
	}
	head := f.GetHead()
	if head == nil || head.From < 1 || r.head != nil && (head.From != r.last+1 || head.ClusterId != r.head.ClusterId) {
		return nil, r.corrupt("a part has no head, or does not follow on the one before it")
	}
	r.head, r.last, r.changes = head, head.From-1, 0
	return f, nil
}

// open returns a reader that decrypts an encrypted section of the log file.
func (r *Reader) open(content io.Reader) (io.Reader, error) {
	plain, err := r.keys.Reader(content)
	switch {
	case errors.Is(err, backuptarget.ErrNoKey) || errors.Is(err, backuptarget.ErrOtherKey):
		return nil, fmt.Errorf("%s: %w", r.name, err)
	case err != nil:
		return nil, r.corrupt("%v", err)
	}
	return plain, nil
}

// frame reads the log file's next length-prefixed record (frame).
func (r *Reader) frame() (*kvdpb.ArchiveFrame, error) {
	plain, err := r.decoder.next(r.frames)
	if err != nil {
		return nil, r.corrupt("%v", err)
	}
	f := &kvdpb.ArchiveFrame{}
	if err := proto.Unmarshal(plain, f); err != nil {
		return nil, r.corrupt("a frame cannot be read: %v", err)
	}
	return f, nil
}

// end finishes the current section of the log file. It checks that the revisions and the number of
// changes read match the section's end record, and verifies the checksum.
func (r *Reader) end(end *kvdpb.ArchiveEnd) error {
	if end.To < r.last || end.Changes != r.changes {
		return r.corrupt("the end of a part does not fit to its changes")
	}
	if _, err := r.frames.ReadByte(); !errors.Is(err, io.EOF) {
		return r.corrupt("a part has data after its end")
	}
	p := r.part
	r.part, r.last = nil, end.To
	return r.finish(p)
}
