package api

import (
	"context"
	"crypto/sha256"
	"errors"
	"hash"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/shard/crossshard"
)

// snapshotChunk is the number of data bytes in one snapshot message. It is larger than etcd's 32
// KiB, which saves CPU on both sides. It is just below 256 KiB, so that the whole message fits into
// a pooled buffer of that size.
const snapshotChunk = 255 << 10

// Snapshot implements pb.MaintenanceServer. It sends the file in chunks, and then its SHA-256.
func (s *maintenanceServer) Snapshot(_ *pb.SnapshotRequest, stream grpc.ServerStreamingServer[pb.SnapshotResponse]) error {
	ctx := stream.Context()
	w := &snapshotWriter{send: stream.Send, sum: sha256.New()}
	f, err := s.save(ctx, w)
	if err != nil {
		return snapshotError(err)
	}
	defer func() {
		// Ignore the error. If Close cannot delete the snapshot file, the member deletes it at its
		// next start.
		_ = f.Close()
	}()
	if f.Gaps != nil {
		stream.SetTrailer(crossshard.GapsTrailer(f.Gaps))
	}
	w.version, w.left = f.Version(), f.Size
	if err := f.WriteTo(ctx, w); err != nil {
		return snapshotError(err)
	}
	if err := w.flush(); err != nil {
		return snapshotError(err)
	}
	if w.left != 0 {
		return status.Errorf(codes.Internal, "kvd: the snapshot is %d bytes shorter than expected", w.left)
	}
	return stream.Send(&pb.SnapshotResponse{Blob: w.sum.Sum(nil), Version: f.Version()})
}

// save builds the snapshot file. While the file is being built, save keeps the connection alive by
// sending the first page byte by byte. That is possible because the first page is the same in every
// snapshot file.
func (s *maintenanceServer) save(ctx context.Context, w *snapshotWriter) (*backup.File, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	begun, err := s.snapshots.Begin(ctx)
	if err != nil {
		return nil, err
	}
	type built struct {
		file *backup.File
		err  error
	}
	done := make(chan built, 1)
	finished, finish := context.WithCancel(ctx)
	go func() {
		f, err := begun.Build(ctx)
		done <- built{f, err}
		finish()
	}()
	page := etcdfile.FirstPage()
	w.version, w.left = begun.Version(), max(s.store.Report().LiveBytes, int64(len(page)))
	err = w.trickle(finished, page)
	if err != nil {
		cancel()
	}
	b := <-done
	if err != nil && b.file != nil {
		_ = b.file.Close() // a leftover file is removed at the next start
	}
	return b.file, errors.Join(err, b.err)
}

const (
	// trickleEvery is how often the client gets a keep-alive byte while the snapshot file is being
	// built. Without these bytes, proxies could close the connection as idle.
	trickleEvery = 2 * time.Second
	// trickleShare slows down the keep-alive bytes that are sent while a snapshot is being built.
	// The interval between two bytes grows to the elapsed time divided by trickleShare. The bytes
	// come from the file's first page, which lasts for twelve hours at that rate.
	trickleShare = 1000
)

// trickle keeps the connection alive by slowly sending a page of the snapshot file, one byte at a
// time, until ctx is canceled. It never sends the page's last byte.
func (w *snapshotWriter) trickle(ctx context.Context, page []byte) error {
	began := time.Now()
	for ; len(page) > 1; page = page[1:] {
		if err := w.send(&pb.SnapshotResponse{RemainingBytes: uint64(w.left), Blob: page[:1:1], Version: w.version}); err != nil {
			return err
		}
		w.ahead++
		t := time.NewTimer(max(trickleEvery, time.Since(began)/trickleShare))
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return nil
		}
	}
	<-ctx.Done()
	return nil
}

// snapshotError converts an error to a gRPC status.
func snapshotError(err error) error {
	var st interface{ GRPCStatus() *status.Status }
	switch {
	case errors.As(err, &st):
		return st.GRPCStatus().Err()
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return status.FromContextError(err).Err()
	}
	return status.Errorf(codes.Unavailable, "kvd: snapshot: %v", err)
}

// snapshotWriter sends what is written to it, in chunks.
type snapshotWriter struct {
	send    func(*pb.SnapshotResponse) error
	version string
	left    int64
	sum     hash.Hash
	buf     []byte
	// ahead is the number of bytes at the start of the file that were already sent as keep-alives
	// (see trickle). flush must not send them again.
	ahead int
}

// Write implements io.Writer.
func (w *snapshotWriter) Write(b []byte) (int, error) {
	n := len(b)
	for len(b) > 0 {
		some := b[:min(len(b), snapshotChunk-len(w.buf))]
		w.buf, b = append(w.buf, some...), b[len(some):]
		if len(w.buf) == snapshotChunk {
			if err := w.flush(); err != nil {
				return 0, err
			}
		}
	}
	return n, nil
}

// flush sends the buffered data. The codec copies it, so the buffer is reused.
func (w *snapshotWriter) flush() error {
	if len(w.buf) == 0 {
		return nil
	}
	b := w.buf
	w.buf = b[:0]
	w.left -= int64(len(b))
	// Writing to a hash cannot fail.
	_, _ = w.sum.Write(b)
	if w.left < 0 {
		return errors.New("the file is longer than expected")
	}
	// Skip the keep-alive bytes that were sent while the file was being built. They come from the
	// file's first page, so they are all in the first chunk.
	b, w.ahead = b[min(w.ahead, len(b)):], 0
	return w.send(&pb.SnapshotResponse{RemainingBytes: uint64(w.left), Blob: b, Version: w.version})
}
