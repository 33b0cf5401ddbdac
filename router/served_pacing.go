package router

import (
	"context"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// admit registers a tenant's forwarded request with admission control, which may later make the
// request wait. size is the request's size in bytes.
func (s *served) admit(replica Replica, m proto.Message, size int) {
	if s.l.cfg.Bulk == nil || s.kind == opDelete || s.kind == opPart {
		return
	}
	s.replica, s.admitted = replica, s.l.cfg.Bulk(m, size)
	s.limit.Next, s.ctx.room = s.admitted, &s.limit
}

// runsAgain tells admission control that an attempt of the request has ended with err. If admission
// control interrupted the attempt, runsAgain returns true. It then waits in the background until
// the request is admitted, and runs the request again.
func (s *served) runsAgain(err error) bool {
	if s.admitted == nil || !s.admitted.Done(err) {
		return false
	}
	s.limit.Reset()
	s.l.tasks.run(func(closed context.Context) {
		ctx, cancel := context.WithCancel(closed)
		defer cancel()
		defer context.AfterFunc(&s.ctx, cancel)()
		if s.admitted.Await(ctx) != nil {
			s.done(nil, rpctypes.ErrGRPCRequestTooManyRequests)
			return
		}
		s.replica.Do(&s.req)
	})
	return true
}
