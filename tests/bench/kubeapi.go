package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
)

const (
	// apiServers is the number of simulated API servers. Each has one connection per object kind.
	apiServers = 3
	// pageKeys is the page size, in objects, with which an API server lists a kind.
	pageKeys = 500
	// progressRequestInterval is the interval between an API server's watch progress requests. Each
	// request goes to the watch of the next kind of object.
	progressRequestInterval = 100 * time.Millisecond
)

// apiServer simulates the etcd client of a Kubernetes API server.
type apiServer struct {
	conns   [len(kinds)]*grpc.ClientConn
	kv      [len(kinds)]etcdserverpb.KVClient
	watches [len(kinds)]*kindWatch
}

// kindWatch is a watch on all Kubernetes objects of one kind, such as pods.
type kindWatch struct {
	stream grpc.ClientStream
	// seen is the revision up to which the watch has delivered all events.
	seen atomic.Int64
	// events counts the delivered events.
	events atomic.Int64
}

// connectAPIServers creates the API servers and connects them to the system's members.
func connectAPIServers(s *system) (all []*apiServer, closeAll func(), err error) {
	conns, closeAll, err := s.connect(s.cluster.Endpoints(), apiServers*len(kinds))
	if err != nil {
		return nil, nil, err
	}
	for i := range apiServers {
		a := &apiServer{}
		for k := range kinds {
			a.conns[k] = conns[k*apiServers+i]
			a.kv[k] = etcdserverpb.NewKVClient(a.conns[k])
		}
		all = append(all, a)
	}
	return all, closeAll, nil
}

// follow opens a watch on each kind of Kubernetes object and consumes the events until ctx ends. It
// calls failed if a watch ends earlier. Each group of nodes in objects gets its own watches.
func (a *apiServer) follow(ctx context.Context, objects *world, wg *sync.WaitGroup, failed func(error)) error {
	for k := range kinds {
		stream, err := openStream(ctx, a.conns[k])
		if err != nil {
			return err
		}
		w := &kindWatch{stream: stream}
		a.watches[k] = w
		for _, prefix := range objects.prefixes() {
			if err := stream.SendMsg(kindWatchFrame(prefix, &kinds[k])); err != nil {
				return fmt.Errorf("creating a watch: %w", err)
			}
			if err := w.created(); err != nil {
				return err
			}
		}
		wg.Go(func() {
			if err := w.receive(); ctx.Err() == nil {
				failed(fmt.Errorf("watch over %s: %w", kinds[k].prefix, err))
			}
		})
	}
	wg.Go(func() {
		tick := time.NewTicker(progressRequestInterval)
		defer tick.Stop()
		for n := 0; ; n++ {
			select {
			case <-tick.C:
			case <-ctx.Done():
				return
			}
			if err := a.watches[n%len(kinds)].stream.SendMsg(progressFrame); err != nil {
				return // the receiving goroutine reports the error
			}
		}
	})
	return nil
}

// created waits until the server confirms that the watch was created.
func (w *kindWatch) created() error {
	batch := watchBatch{event: func(int64, []byte) {}}
	for !batch.created {
		if err := w.stream.RecvMsg(&batch); err != nil {
			return fmt.Errorf("creating a watch: %w", err)
		}
	}
	return nil
}

func (w *kindWatch) receive() error {
	batch := watchBatch{event: func(int64, []byte) {}}
	for {
		if err := w.stream.RecvMsg(&batch); err != nil {
			return err
		}
		if batch.cancel {
			return fmt.Errorf("cancelled: %s", batch.reason)
		}
		w.events.Add(int64(batch.events))
		w.seen.Store(max(w.seen.Load(), batch.revision))
	}
}

// caughtUp waits until all of the API server's watches have reached revision, and checks that each
// has delivered exactly one event per write.
func (a *apiServer) caughtUp(ctx context.Context, revision int64, writes *[len(kinds)]atomic.Int64) error {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for k, w := range a.watches {
		// If a stream has several watches, one of them can reach the revision before the others.
		for ctx.Err() == nil && (w.seen.Load() < revision || w.events.Load() < writes[k].Load()) {
			<-tick.C
		}
		if w.seen.Load() < revision {
			return fmt.Errorf("the watch over %s has come to revision %d of %d", kinds[k].prefix, w.seen.Load(), revision)
		}
		if seen, want := w.events.Load(), writes[k].Load(); seen != want {
			return fmt.Errorf("%w: the watch over %s has shown %d events of %d writes", errWrong, kinds[k].prefix, seen, want)
		}
	}
	return nil
}

// list reads all Kubernetes objects of kind k, and returns their number. It reads them in pages,
// which all use the same revision.
func (a *apiServer) list(ctx context.Context, k int) (objects int, err error) {
	next := []byte(kinds[k].prefix)
	var p page
	for revision := int64(0); ; revision = p.revision {
		p = page{}
		if err := a.conns[k].Invoke(ctx, etcdserverpb.KV_Range_FullMethodName, pageFrame(next, kinds[k].end(), revision), &p,
			grpc.ForceCodecV2(wireCodec{}), grpc.MaxCallRecvMsgSize(math.MaxInt32)); err != nil {
			return objects, fmt.Errorf("listing %s: %w", kinds[k].prefix, err)
		}
		objects += p.keys
		if !p.more {
			return objects, nil
		}
		if p.keys == 0 {
			return objects, errors.New("a page without keys, though there are more")
		}
		if revision > 0 {
			p.revision = revision
		}
		next = append(p.last, 0)
	}
}

// page holds the fields of a range response that are needed to request the next page.
type page struct {
	revision int64
	keys     int
	last     []byte
	more     bool
}

// decode extracts the page's fields from an encoded etcdserverpb.RangeResponse.
func (p *page) decode(b []byte) error {
	var last []byte
	err := fields(b, func(num protowire.Number, n uint64, data []byte) error {
		switch num {
		case 1: // header
			return headerRevision(data, &p.revision)
		case 2: // kv
			p.keys++
			last = data
		case 3:
			p.more = n != 0
		}
		return nil
	})
	if err != nil {
		return err
	}
	return fields(last, func(num protowire.Number, _ uint64, data []byte) error {
		if num == 1 {
			p.last = append([]byte(nil), data...)
		}
		return nil
	})
}

// headerRevision reads the revision of a ResponseHeader.
func headerRevision(header []byte, revision *int64) error {
	return fields(header, func(num protowire.Number, n uint64, _ []byte) error {
		if num == 3 {
			*revision = int64(n)
		}
		return nil
	})
}

// pageFrame encodes a RangeRequest for one page of a list. Revision 0 means the current revision.
func pageFrame(key, end []byte, revision int64) *frame {
	f, _, _ := rangeFrame(key, end)
	f.bytes = appendInt(f.bytes, 3, pageKeys)
	return &frame{bytes: appendInt(f.bytes, 4, revision)}
}

// kindWatchFrame encodes an API server's WatchRequest, with progress notifications and previous
// values enabled.
func kindWatchFrame(prefix string, k *kind) *frame {
	create, _, _ := rangeFrame([]byte(prefix+k.prefix), append([]byte(prefix), k.end()...))
	create.bytes = appendInt(create.bytes, 4, 1) // progress_notify
	create.bytes = appendInt(create.bytes, 6, 1) // prev_kv
	return &frame{bytes: protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), create.bytes)}
}

// progressFrame is a WatchRequest that asks for progress.
var progressFrame = &frame{bytes: protowire.AppendBytes(protowire.AppendTag(nil, 3, protowire.BytesType), nil)}
