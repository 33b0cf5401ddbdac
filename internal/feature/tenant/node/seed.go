package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// seedChunk is the maximum size of one message when a snapshot is streamed to another host.
	seedChunk = 256 << 10
	// seedSpaceFactor is the disk space that a restore needs, as a multiple of the snapshot's size.
	seedSpaceFactor = 3
	// seedName is the name of the snapshot file in a tenant member's directory during a restore.
	seedName = "snapshot.db"
)

// Seed implements kvdpb.SeatsServer.
func (s *seatsServer) Seed(stream grpc.ClientStreamingServer[kvdpb.SeatsSeedRequest, kvdpb.SeatsSeedResponse]) error {
	head, err := stream.Recv()
	if err != nil {
		return err
	}
	size, err := s.supervisor.seed(stream.Context(), head, &received[*kvdpb.SeatsSeedRequest]{next: stream.Recv})
	if err != nil {
		return err
	}
	return stream.SendAndClose(&kvdpb.SeatsSeedResponse{Bytes: size})
}

// seed receives a snapshot and creates from it the stores of this host's member of a tenant that is
// being restored. It returns their approximate size. After a failure, the leftover files are
// deleted when the tenant is purged.
func (k *supervisor) seed(ctx context.Context, head *kvdpb.SeatsSeedRequest, file io.Reader) (size int64, err error) {
	fileBytes := int64(min(head.FileBytes, maxLimit))
	if err := errors.Join(k.catchUp(ctx), k.runtime.CheckSpace(seedSpaceFactor*fileBytes)); err != nil {
		return 0, err
	}
	l := k.seat(head.Number)
	if l == nil || l.record.Load().State != kvdpb.Tenant_RESTORING || !l.writing.TryAcquire(1) {
		return 0, errors.New("this host is not restoring the tenant")
	}
	defer l.writing.Release(1)
	l.restoring.Store(true)
	defer l.restoring.Store(false)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)()
	path := filepath.Join(l.dir, seedName)
	if err := l.ctx.Err(); err != nil {
		return 0, err // the tenant member was stopped, so its directory may have been deleted
	}
	if err := l.makeDir(); err != nil {
		return 0, err
	}
	defer os.Remove(path)
	if err := receiveFile(path, l.upload.watch(file), int64(head.FileBytes)); err != nil {
		return 0, err
	}
	if err := k.cfg.checkSnapshotAuth(ctx, path); err != nil {
		return 0, err
	}
	// Wait for a slot in k.seedSlots, which limits concurrent restores, only after the whole file
	// has arrived. All hosts receive the file at the same pace, so a waiting host would stall the
	// others. Two restores could then deadlock, each holding a slot that the other needs.
	select {
	case k.seedSlots <- struct{}{}:
		defer func() { <-k.seedSlots }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	if err := k.runtime.CheckSpace((seedSpaceFactor - 1) * fileBytes); err != nil {
		return 0, err
	}
	restored, err := backup.RestoreSeat(ctx, backup.RestoreConfig{
		File: path, DataDir: l.dir, SkipHashCheck: head.SkipHashCheck, BumpRevision: head.BumpRevision, Logger: l.log(),
	}, l.record.Load(), l.member)
	if err != nil {
		return 0, errors.New(strings.ReplaceAll(err.Error(), path, "the snapshot"))
	}
	return restored.Bytes, nil
}

func receiveFile(path string, from io.Reader, size int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	n, err := io.Copy(f, io.LimitReader(from, size+1))
	if err == nil && n != size {
		err = fmt.Errorf("the snapshot is not %d bytes long, as the client announced", size)
	}
	return errors.Join(err, f.Close())
}
