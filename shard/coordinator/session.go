package coordinator

import (
	"context"
	"encoding/binary"
	"sync"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// touchInterval is how often owners get a keep-alive for their latches and reservations.
	touchInterval = 700 * time.Millisecond
	// sessionSteps bounds the lifetime of a session, in multiples of Config.Timeout.
	sessionSteps = 4
)

// session sends the steps of one group or latchSet, and keeps its state in the owners alive.
type session struct {
	cluster Cluster
	id      []byte
	// ctx ends once the session is closed and all its steps have their responses.
	ctx    context.Context
	cancel context.CancelFunc

	mu      sync.Mutex
	pending int
	closed  bool
	kept    []owner
	timer   *time.Timer
}

// owner is the receiver of a step.
type owner struct{ member, shard uint64 }

func (c *Coordinator) newSession() *session {
	s := &session{cluster: c.cfg.Cluster, id: binary.BigEndian.AppendUint64(c.idPrefix[:], c.lastID.Add(1))}
	s.ctx, s.cancel = context.WithTimeout(c.cfg.Ctx, sessionSteps*c.cfg.Timeout)
	return s
}

// send sends a step once. done may be nil.
func (s *session) send(to owner, m *kvdpb.PartRequest, done func(*kvdpb.PartReply, error)) {
	s.hold()
	s.cluster.Send(s.ctx, to.member, to.shard, m, func(reply *kvdpb.PartReply, err error) {
		if done != nil {
			done(reply, err)
		}
		s.unhold()
	})
}

// call sends a step once, and waits for the response until ctx ends.
func (s *session) call(ctx context.Context, to owner, m *kvdpb.PartRequest) (*kvdpb.PartReply, error) {
	responses := make(chan response, 1)
	s.send(to, m, func(reply *kvdpb.PartReply, err error) { responses <- response{reply: reply, err: err} })
	select {
	case r := <-responses:
		return r.reply, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// release ends the latches or the reservation with the given ID. If that fails, they expire.
func (s *session) release(to owner, id []byte) {
	s.send(to, &kvdpb.PartRequest{Txn: id, Step: &kvdpb.PartRequest_Release{Release: &kvdpb.PartRelease{}}}, nil)
}

// hold keeps s.ctx from ending early until unhold is called.
func (s *session) hold() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending++
}

func (s *session) unhold() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending--; s.pending == 0 && s.closed {
		s.cancel()
	}
}

// keepAlive sends keep-alives to an owner until the session is closed.
func (s *session) keepAlive(to owner) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.kept = append(s.kept, to)
	if s.timer == nil {
		s.timer = time.AfterFunc(touchInterval, s.touch)
	}
}

func (s *session) touch() {
	s.mu.Lock()
	kept := s.kept
	if !s.closed && s.ctx.Err() == nil {
		s.timer.Reset(touchInterval)
	}
	s.mu.Unlock()
	for _, to := range kept {
		s.send(to, &kvdpb.PartRequest{Txn: s.id, Step: &kvdpb.PartRequest_Touch{Touch: &kvdpb.PartTouch{}}}, nil)
	}
}

func (s *session) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed, s.kept = true, nil
	if s.timer != nil {
		s.timer.Stop()
	}
	if s.pending == 0 {
		s.cancel()
	}
}
