package router

import (
	"context"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/router/internal/link"
)

// admit registers a tenant's forwarded request with admission control, which may later make the
// request wait. size is the request's size in bytes.
func (s *served) admit(replica executor, m proto.Message, size int) {
	if s.server.cfg.Bulk == nil || s.kind == link.OpDelete || s.kind == link.OpPart {
		return
	}
	s.replica, s.admitted = replica, s.server.cfg.Bulk(m, size)
	s.limit.Next, s.ctx.Limit = s.admitted, &s.limit
}

// runsAgain tells admission control that an attempt of the request has ended with err. If admission
// control interrupted the attempt, runsAgain returns true. It then waits in the background until
// the request is admitted, and runs the request again.
func (s *served) runsAgain(err error) bool {
	if s.admitted == nil || !s.admitted.Done(err) {
		return false
	}
	s.limit.Reset()
	s.server.tasks.run(func(closed context.Context) {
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
