package transfer

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Source serves the files of a checkpoint. It is safe for concurrent use.
type Source struct {
	*Checkpoint
	Files  []*kvdpb.CopyFile
	packer *Packer
}

// NewSource describes the files of a checkpoint.
func NewSource(c *Checkpoint, packer *Packer) (*Source, error) {
	s := &Source{Checkpoint: c, packer: packer}
	for _, name := range c.Names {
		path := c.FS.PathJoin(c.Dir, name)
		info, err := c.FS.Stat(path)
		if err != nil {
			return nil, err
		}
		f := &kvdpb.CopyFile{Name: name, Size: info.Size()}
		if st, ok := info.Sys().(*syscall.Stat_t); ok {
			f.Shared = st.Nlink > 2 // the store and the checkpoint have one link each
		}
		if f.Tail, err = hashTail(c.FS, path, f.Size); err != nil {
			return nil, errors.Join(err, c.Verify(name))
		}
		s.Files = append(s.Files, f)
	}
	return s, nil
}

// Read serves one request of the receiver.
func (s *Source) Read(req *kvdpb.CopyRead) (piece *kvdpb.CopyPiece, err error) {
	if uint64(req.File) >= uint64(len(s.Files)) {
		return nil, fmt.Errorf("request for file %d of %d", req.File, len(s.Files))
	}
	f := s.Files[req.File]
	if req.Offset < 0 || req.Length < 0 || req.Length > f.Size-req.Offset {
		return nil, fmt.Errorf("request for %d bytes at offset %d of %s, which has %d", req.Length, req.Offset, f.Name, f.Size)
	}
	piece, path := &kvdpb.CopyPiece{}, s.FS.PathJoin(s.Dir, f.Name)
	switch {
	case req.Kind == kvdpb.CopyRead_VERIFY:
		return piece, s.Verify(f.Name)
	case req.Kind == kvdpb.CopyRead_HASH:
		piece.Hash, err = hashRange(s.FS, path, req.Offset, req.Length)
	case req.Kind == kvdpb.CopyRead_DATA && req.Length <= maxPieceBytes:
		piece, err = s.readPiece(path, req.Offset, req.Length)
	default:
		return nil, fmt.Errorf("request of kind %v for %d bytes", req.Kind, req.Length)
	}
	if err != nil {
		return nil, errors.Join(err, s.Verify(f.Name))
	}
	return piece, nil
}

func (s *Source) readPiece(path string, offset, length int64) (*kvdpb.CopyPiece, error) {
	f, err := s.FS.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	buf := buffers.Get().(*buffer)
	defer buffers.Put(buf)
	if n, err := f.ReadAt(buf[:length], offset); int64(n) < length {
		return nil, err
	}
	return s.packer.pack(buf[:length]), nil
}
