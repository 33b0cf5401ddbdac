package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// partLeases is how many leases go into one message.
const partLeases = 4096

// pipe is a Write stream to the standby. It is safe for concurrent use.
type pipe struct {
	session uint64
	stream  grpc.BidiStreamingClient[kvdpb.StandbyWrite, kvdpb.StandbyStatus]
	cancel  context.CancelFunc
	sending sync.Mutex

	mu struct {
		sync.Mutex
		reached int64
		// news is closed and replaced when the standby reports that it has reached a new revision.
		// It stays closed once the stream has ended.
		news  chan struct{}
		ended bool
		err   error
	}
}

// pipe starts a new replication session at the standby, and opens a Write stream that continues
// after the standby's current revision.
func (c *Replicator) pipe(ctx context.Context) (*pipe, error) {
	now, err := c.enter(ctx, true)
	if err != nil {
		return nil, err
	}
	p := &pipe{session: c.feeding()}
	ctx, p.cancel = context.WithCancel(ctx)
	if p.stream, err = c.admin().Write(ctx); err != nil {
		p.cancel()
		return nil, err
	}
	p.mu.reached, p.mu.news = now.Reached, make(chan struct{})
	go p.receive()
	return p, p.send(&kvdpb.StandbyWrite{After: now.Reached})
}

func (p *pipe) receive() {
	for {
		now, err := p.stream.Recv()
		p.mu.Lock()
		close(p.mu.news)
		if err != nil {
			p.mu.ended = true
			if !errors.Is(err, io.EOF) {
				p.mu.err = explainTooLarge(err)
			}
			p.mu.Unlock()
			return
		}
		p.mu.reached = now.Reached
		p.mu.news = make(chan struct{})
		p.mu.Unlock()
	}
}

// explainTooLarge converts gRPC's "message too large" error to a permanent error that says how to
// fix the problem. The original error would be retried, because it has the same gRPC code
// (ResourceExhausted) as a temporary overload.
func explainTooLarge(err error) error {
	if s := status.Convert(err); s.Code() == codes.ResourceExhausted && strings.Contains(s.Message(), "larger than max") {
		return fmt.Errorf("the source has a value that is too large for the standby (%s): "+
			"restart the standby's members with the source's --max-request-bytes", s.Message())
	}
	return err
}

func (p *pipe) reached() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.reached
}

// send sends a write, and blocks while the standby is busy. The standby limits the size of
// messages, so the leases and events of a large write are sent in parts. The standby applies the
// events when it has received the last part.
func (p *pipe) send(m *kvdpb.StandbyWrite) error {
	p.sending.Lock()
	defer p.sending.Unlock()
	for ; len(m.Leases) > partLeases; m.Leases = m.Leases[partLeases:] {
		if err := p.sendOne(&kvdpb.StandbyWrite{Leases: m.Leases[:partLeases]}); err != nil {
			return err
		}
	}
	first, size := 0, 0
	for i, e := range m.Events {
		n := proto.Size(e)
		if size += n; size > partBytes && i > first {
			if err := p.sendOne(&kvdpb.StandbyWrite{Events: m.Events[first:i]}); err != nil {
				return err
			}
			first, size = i, n
		}
	}
	m.Events = m.Events[first:]
	return p.sendOne(m)
}

func (p *pipe) sendOne(m *kvdpb.StandbyWrite) error {
	m.Session = p.session
	err := p.stream.Send(m)
	if errors.Is(err, io.EOF) {
		return p.end()
	}
	return err
}

// end waits for the Write stream to the standby to end, and returns the stream's error.
func (p *pipe) end() error {
	for {
		p.mu.Lock()
		news, ended, err := p.mu.news, p.mu.ended, p.mu.err
		p.mu.Unlock()
		if ended {
			if err == nil {
				err = io.ErrUnexpectedEOF
			}
			return err
		}
		<-news
	}
}

// close ends the stream, and waits until the standby has applied all messages.
func (p *pipe) close() error {
	if err := p.stream.CloseSend(); err != nil {
		return err
	}
	if err := p.end(); !errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	return nil
}

// await returns when the standby has reached a revision.
func (p *pipe) await(ctx context.Context, revision int64) error {
	for {
		p.mu.Lock()
		news, reached, ended := p.mu.news, p.mu.reached, p.mu.ended
		p.mu.Unlock()
		switch {
		case reached >= revision:
			return nil
		case ended:
			return p.end()
		}
		select {
		case <-news:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
