package history

import (
	"bytes"
	"context"
	"errors"
	"io"
	"iter"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// pageTimeout is how long the client may take to send a page of keys.
const pageTimeout = time.Minute

// FromBackup implements kvdpb.UndoServer.
func (s *undoServer) FromBackup(stream grpc.BidiStreamingServer[kvdpb.UndoFromBackupRequest, kvdpb.UndoFromBackupResponse]) error {
	c := &backupCall{stream: stream}
	request, err := c.receive()
	if err != nil {
		return err
	}
	if request.Request == nil {
		return status.Error(codes.InvalidArgument, "kvd: the first message has no request")
	}
	return s.serve(stream.Context(), request.Request, func(store Store, req Request) error {
		req.Past = func(context.Context) iter.Seq2[*mvccpb.KeyValue, error] { return Pages(c.page) }
		switch request.Step {
		case kvdpb.UndoFromBackupRequest_PLAN:
			plan, err := Look(stream.Context(), store, req)
			if err != nil {
				return err
			}
			return c.send(&kvdpb.UndoFromBackupResponse{Answer: &kvdpb.UndoFromBackupResponse_Plan{Plan: plan}})
		case kvdpb.UndoFromBackupRequest_DIFFERENCES:
			return SendDifferences(stream.Context(), store, req, func(some *kvdpb.UndoDifferences) error {
				return c.send(&kvdpb.UndoFromBackupResponse{Answer: &kvdpb.UndoFromBackupResponse_Differences{Differences: some}})
			})
		case kvdpb.UndoFromBackupRequest_WRITE:
			return Write(stream.Context(), store, req, func(p *kvdpb.UndoProgress) error {
				return c.send(&kvdpb.UndoFromBackupResponse{Answer: &kvdpb.UndoFromBackupResponse_Progress{Progress: p}})
			})
		}
		return status.Errorf(codes.InvalidArgument, "kvd: there is no step %d of an undo", request.Step)
	})
}

// backupCall is one FromBackup stream. The server requests the earlier state of the keys from the
// client, page by page, and the client reads the pages from a backup.
type backupCall struct {
	stream grpc.BidiStreamingServer[kvdpb.UndoFromBackupRequest, kvdpb.UndoFromBackupResponse]
	// sending serializes calls of stream.Send, because requests for pages of keys and progress
	// reports can be sent concurrently.
	sending sync.Mutex
}

func (c *backupCall) send(m *kvdpb.UndoFromBackupResponse) error {
	c.sending.Lock()
	defer c.sending.Unlock()
	return c.stream.Send(m)
}

// Pages iterates over the keys of a backup. next returns the first or the next page of them, and no
// keys at the end.
func Pages(next func(first bool) ([]*kvdpb.HistoryKey, error)) iter.Seq2[*mvccpb.KeyValue, error] {
	return func(yield func(*mvccpb.KeyValue, error) bool) {
		var last []byte
		for first := true; ; first = false {
			page, err := next(first)
			if err != nil {
				yield(nil, err)
				return
			}
			for _, k := range page {
				if bytes.Compare(k.Key, last) <= 0 {
					yield(nil, status.Errorf(codes.InvalidArgument, "kvd: the key %q of the backup comes after %q", k.Key, last))
					return
				}
				last = k.Key
				kv := &mvccpb.KeyValue{
					Key: k.Key, Value: k.Value,
					CreateRevision: k.CreateRevision, ModRevision: k.ModRevision, Version: k.Version, Lease: k.Lease,
				}
				if !yield(kv, nil) {
					return
				}
			}
			if len(page) == 0 {
				return
			}
		}
	}
}

// page requests a page of keys from the client.
func (c *backupCall) page(first bool) ([]*kvdpb.HistoryKey, error) {
	wanted := &kvdpb.UndoPageWanted{First: first}
	if err := c.send(&kvdpb.UndoFromBackupResponse{Answer: &kvdpb.UndoFromBackupResponse_Wanted{Wanted: wanted}}); err != nil {
		return nil, err
	}
	m, err := c.receive()
	if err != nil {
		return nil, err
	}
	return m.Keys, nil
}

// receive waits up to pageTimeout for the client's next message. The timeout is needed because only
// maxCalls undo calls run at a time, so other calls may be waiting for this one.
func (c *backupCall) receive() (*kvdpb.UndoFromBackupRequest, error) {
	var m *kvdpb.UndoFromBackupRequest
	var err error
	received := make(chan struct{})
	go func() { // this goroutine exits at the latest when the gRPC call ends
		defer close(received)
		m, err = c.stream.Recv()
	}()
	late := time.NewTimer(pageTimeout)
	defer late.Stop()
	select {
	case <-received:
	case <-late.C:
		return nil, status.Errorf(codes.DeadlineExceeded, "kvd: no keys of the backup came for %s", pageTimeout)
	}
	if errors.Is(err, io.EOF) {
		return nil, status.Error(codes.InvalidArgument, "kvd: the caller has ended before it was done with the keys of the backup")
	}
	return m, err
}
