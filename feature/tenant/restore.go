package tenant

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// restoreExpiry is the time after which an unfinished restore is purged, in case the host that ran
// it has failed.
const restoreExpiry = 24 * time.Hour

// Restore implements kvdpb.TenantAdminServer. It creates the new tenant's record first, so that any
// files left by a failed restore belong to a tenant and can be purged. The tenant goes into service
// under its name only in the last step.
func (a *Admin) Restore(stream grpc.ClientStreamingServer[kvdpb.TenantRestoreRequest, kvdpb.TenantResponse]) error {
	ctx := stream.Context()
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	if req.FileBytes == 0 || req.FileBytes > maxLimit {
		return invalid("invalid snapshot size: %d bytes", req.FileBytes)
	}
	a.awaitOpenLevel(ctx, req.Settings)
	var quota uint64
	t, err := a.create(ctx, req.Name, func(v *clusterstate.View, t *kvdpb.Tenant) error {
		// Build the tenant's final record now, as a dry run. If that record would be rejected at
		// the end of the restore, the restore fails before the snapshot is uploaded.
		final, _, err := a.servingRecord(ctx, v, t, req, 0)
		quota = final.GetLimits().GetBytes()
		t.State, t.Restored, t.PurgeUnix = kvdpb.Tenant_RESTORING, true, time.Now().Add(restoreExpiry).Unix()
		return err
	})
	if err != nil {
		return err
	}
	defer a.abandon(ctx, t.Number)
	size, err := a.seedAll(ctx, t, req, &received[*kvdpb.TenantRestoreRequest]{next: stream.Recv})
	if err != nil {
		return err
	}
	if quota != 0 && uint64(size) > quota {
		return refused("the snapshot contains %s, but the tenant's quota is %s: raise the quota with --bytes",
			humanize.IBytes(uint64(size)), humanize.IBytes(quota))
	}
	var replaced *kvdpb.Tenant
	purgeUnix := a.retentionEnd(ctx)
	err = change(ctx, a.cfg.HostCluster, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
		now := v.Tenant(t.Number)
		switch {
		case now == nil:
			return nil, refused("the restore was canceled because the tenant was purged or one of its hosts was removed: run it again")
		case now.State != kvdpb.Tenant_RESTORING: // an earlier attempt was applied
			return nil, nil
		}
		next, old, err := a.servingRecord(ctx, v, clusterstate.NextVersion(now), req, purgeUnix)
		if err != nil {
			return nil, err
		}
		t, replaced = next, old
		if old != nil {
			return put(old, next), nil
		}
		return put(next), nil
	})
	if err != nil {
		return err
	}
	resp, err := a.respond(ctx, "restored", t)
	if err != nil {
		return err
	}
	resp.Replaced = replaced
	if s := req.Settings; !req.Replace && t.Port != 0 && s.GetPortNumber() == 0 && s.GetPortPosition() == 0 {
		resp.Notes = append(resp.Notes, "the port was chosen automatically: if existing clients expect another port, "+
			"set it with --port=NUMBER")
	}
	return stream.SendAndClose(resp)
}

// servingRecord returns the record that puts a restored tenant in service, and the record of the
// tenant that it replaces.
func (a *Admin) servingRecord(
	ctx context.Context, v *clusterstate.View, t *kvdpb.Tenant, req *kvdpb.TenantRestoreRequest, purgeUnix int64,
) (next, replaced *kvdpb.Tenant, err error) {
	next = proto.CloneOf(t)
	next.State, next.PurgeUnix = kvdpb.Tenant_SERVING, 0
	next.DoorVersion++
	if v.Level() >= version.Level11 {
		next.RestoreBump = req.BumpRevision
	}
	if !req.Replace {
		if err = checkNameFree(v, req.Name); err == nil {
			err = a.applyNewSettings(v, next, req.Settings)
		}
	} else if replaced, err = serving(req.Name)(v); err == nil {
		if err := a.checkChange(ctx, replaced); err != nil {
			return nil, nil, err
		}
		replaced = clusterstate.NextVersion(replaced)
		next.ClientCa, next.ReservedCaKeys, next.Open = replaced.ClientCa, replaced.ReservedCaKeys, replaced.Open
		next.Limits, next.Port = proto.CloneOf(replaced.Limits), replaced.Port
		replaced.State, replaced.PurgeUnix, replaced.Port = kvdpb.Tenant_DELETED, purgeUnix, 0
		replaced.DoorVersion++
		err = a.cfg.applySettings(v, next, req.Settings)
	}
	if err == nil {
		err = a.cfg.checkAccess(ctx, v, next, replaced.GetNumber(), req.Settings)
	}
	return next, replaced, err
}

// abandon cleans up after a failed restore: it purges the tenant if that is still in the RESTORING
// state.
func (a *Admin) abandon(ctx context.Context, number uint32) {
	// The timeout is short because the host's shutdown waits for this.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), hostTimeout)
	defer cancel()
	err := change(ctx, a.cfg.HostCluster, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
		if t := v.Tenant(number); t.GetState() == kvdpb.Tenant_RESTORING {
			return drop(t), nil
		}
		return nil, nil
	})
	if err != nil {
		a.cfg.Logger.Warn("failed to clean up after a restore; its files stay for about a day, or until `kvctl tenant purge`",
			zap.Uint32("number", number), zap.Error(err))
	}
}

// seedAll sends a snapshot to all initial members concurrently, and returns the approximate size of
// the tenant.
func (a *Admin) seedAll(ctx context.Context, t *kvdpb.Tenant, req *kvdpb.TenantRestoreRequest, file io.Reader) (size int64, err error) {
	head := &kvdpb.SeatsSeedRequest{
		Number: t.Number, BumpRevision: req.BumpRevision, SkipHashCheck: req.SkipHashCheck, FileBytes: req.FileBytes,
	}
	group, ctx := errgroup.WithContext(ctx)
	sizes := make([]int64, len(t.Seats))
	var pipes []io.Writer
	for i, tenantMember := range t.Seats {
		r, w := io.Pipe()
		pipes = append(pipes, w)
		defer context.AfterFunc(ctx, func() { _ = r.Close() })()
		group.Go(func() (err error) {
			defer r.Close()
			if sizes[i], err = a.seedAt(ctx, tenantMember.Host, head, r); err != nil {
				s := status.Convert(err)
				return refused("nothing was restored: on %s: %s", safety.Name(a.cfg.HostCluster.View(), tenantMember.Host), s.Message())
			}
			return nil
		})
	}
	go func() { // copy in a goroutine, because reading from the client may block until the call ends
		_, err := io.Copy(io.MultiWriter(pipes...), file)
		if errors.Is(err, io.ErrClosedPipe) {
			return // a host has failed, and its goroutine above returns the reason
		}
		for _, w := range pipes {
			_ = w.(*io.PipeWriter).CloseWithError(err)
		}
	}()
	err = group.Wait()
	return sizes[0], err
}

func (a *Admin) seedAt(ctx context.Context, host uint64, head *kvdpb.SeatsSeedRequest, file io.Reader) (size int64, err error) {
	other, err := a.cfg.client(host)
	if err != nil {
		return 0, err
	}
	if other == nil {
		return a.supervisor.seed(ctx, head, file)
	}
	stream, err := other.Seed(ctx)
	if err != nil {
		return 0, err
	}
	// If Send fails, CloseAndRecv returns the reason.
	for m, chunk := head, make([]byte, seedChunk); stream.Send(m) == nil; {
		n, err := file.Read(chunk)
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return 0, fmt.Errorf("read the snapshot: %w", err)
		}
		m = &kvdpb.SeatsSeedRequest{Data: chunk[:n]}
	}
	resp, err := stream.CloseAndRecv()
	return resp.GetBytes(), err
}

// received is an io.Reader over the data of a message stream.
type received[M interface{ GetData() []byte }] struct {
	next func() (M, error)
	rest []byte
}

func (r *received[M]) Read(b []byte) (int, error) {
	for len(r.rest) == 0 {
		m, err := r.next()
		if err != nil {
			return 0, err
		}
		r.rest = m.GetData()
	}
	n := copy(b, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

const (
	// seedChunk is the maximum size of one message when a snapshot is streamed to another host.
	seedChunk = 256 << 10
	// seedSpaceFactor is the disk space that a restore needs, as a multiple of the snapshot's size.
	seedSpaceFactor = 3
	// seedName is the name of the snapshot file in a tenant member's directory during a restore.
	seedName = "snapshot.db"
)

// Seed implements kvdpb.SeatsServer.
func (s *membersServer) Seed(stream grpc.ClientStreamingServer[kvdpb.SeatsSeedRequest, kvdpb.SeatsSeedResponse]) error {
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
	l := k.tenantMember(head.Number)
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
	restored, err := backup.RestoreTenantMember(ctx, backup.RestoreConfig{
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
