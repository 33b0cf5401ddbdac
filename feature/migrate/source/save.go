package source

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

// Save downloads a snapshot to a new file and verifies its checksum. The snapshot has all keys with
// their history, regardless of the Source's key range. An interrupted download restarts from the
// beginning. progress, if not nil, receives the downloaded and total bytes.
//
// The snapshot's revision is that of its last row, or its compaction revision if that is higher.
// Pass it to Follow to get the later changes.
func (s *Source) Save(ctx context.Context, path string, progress func(done, total int64)) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if err != nil {
		return fmt.Errorf("create a file for the source's snapshot: %w", err)
	}
	err = s.download(ctx, file, progress)
	if err = errors.Join(err, file.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// WithSnapshot downloads a temporary snapshot to dir as Save does, and passes it to use.
func (s *Source) WithSnapshot(
	ctx context.Context, dir string, progress func(done, total int64), use func(*etcdfile.Reader, *etcdfile.Contents) error,
) error {
	if s.cfg.AwaitSnapshot != nil {
		done, err := s.cfg.AwaitSnapshot(ctx)
		if err != nil {
			return err
		}
		defer done()
	}
	own, err := os.MkdirTemp(dir, "standby-copy-*")
	if err != nil {
		return fmt.Errorf("create a temporary directory for the source's snapshot: %w", err)
	}
	defer func() { _ = os.RemoveAll(own) }() // a leftover temporary file is harmless
	path := filepath.Join(own, "snapshot")
	if err := s.Save(ctx, path, progress); err != nil {
		return err
	}
	file, err := etcdfile.Open(path)
	if err != nil {
		return fmt.Errorf("the source's snapshot: %w", err)
	}
	defer func() { _ = file.Close() }() // it was only read
	contents, err := file.Contents(ctx)
	if err != nil {
		return fmt.Errorf("the source's snapshot: %w", err)
	}
	return use(file, contents)
}

// diskError is a local disk error, which a retry cannot fix.
type diskError struct{ err error }

func (e *diskError) Error() string { return "the file for the source's snapshot: " + e.err.Error() }
func (e *diskError) Unwrap() error { return e.err }

func (s *Source) download(ctx context.Context, file *os.File, progress func(done, total int64)) error {
	for delay := Backoff(); ; {
		err := s.receive(ctx, file, progress)
		var disk *diskError
		if err == nil || errors.As(err, &disk) || Permanent(err) {
			return err
		}
		if err := s.retrier.Pause(ctx, "downloading a snapshot", err, delay.Next()); err != nil {
			return err
		}
	}
}

// receive makes one attempt to download the snapshot.
func (s *Source) receive(ctx context.Context, file *os.File, progress func(done, total int64)) error {
	if err := file.Truncate(0); err != nil {
		return &diskError{err}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := etcdserverpb.NewMaintenanceClient(s.conn()).Snapshot(ctx, &etcdserverpb.SnapshotRequest{})
	if err != nil {
		return err
	}
	for done := int64(0); ; {
		resp, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		if err := s.same(resp.Header); err != nil {
			return err
		}
		if _, err := file.WriteAt(resp.Blob, done); err != nil {
			return &diskError{err}
		}
		done += int64(len(resp.Blob))
		if progress != nil {
			progress(done, done+int64(resp.RemainingBytes))
		}
	}
	return verify(ctx, file.Name())
}

func verify(ctx context.Context, path string) error {
	reader, err := etcdfile.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = reader.Close() }() // it was only read
	return reader.VerifySum(ctx)
}
