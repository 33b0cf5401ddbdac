package recovery

import (
	"context"
	"sync"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// method is one call of kvdpb.Recovery, in its local and its remote form.
type method[Req, Resp any] struct {
	local  func(*Node, context.Context, Req) (Resp, error)
	remote func(kvdpb.RecoveryClient, context.Context, Req, ...grpc.CallOption) (Resp, error)
}

func (m method[Req, Resp]) call(ctx context.Context, n *Node, member uint64, req Req) (resp Resp, err error) {
	if member == n.disk.Member {
		return m.local(n, ctx, req)
	}
	conn, err := n.host.Mesh.Conn(member)
	if err != nil {
		return resp, err
	}
	return m.remote(kvdpb.NewRecoveryClient(conn), ctx, req)
}

var (
	callSurvey   = method[*kvdpb.SurveyRequest, *kvdpb.SurveyResponse]{(*Node).Survey, kvdpb.RecoveryClient.Survey}
	callTrace    = method[*kvdpb.TraceRequest, *kvdpb.TraceResponse]{(*Node).Trace, kvdpb.RecoveryClient.Trace}
	callPause    = method[*kvdpb.PauseRequest, *kvdpb.RecoveryProgress]{(*Node).Pause, kvdpb.RecoveryClient.Pause}
	callUnpause  = method[*kvdpb.PauseRequest, *kvdpb.RecoveryProgress]{(*Node).Unpause, kvdpb.RecoveryClient.Unpause}
	callPrepare  = method[*kvdpb.RecoveryOrder, *kvdpb.RecoveryProgress]{(*Node).Prepare, kvdpb.RecoveryClient.Prepare}
	callProgress = method[*kvdpb.RecoveryProgressRequest, *kvdpb.RecoveryProgress]{(*Node).Progress, kvdpb.RecoveryClient.Progress}
)

// each calls fn concurrently for all members, and returns the responses and the errors by member.
func each[Resp any](members []uint64, fn func(member uint64) (Resp, error)) (map[uint64]Resp, map[uint64]error) {
	var (
		mu        sync.Mutex
		wg        sync.WaitGroup
		responses = map[uint64]Resp{}
		errs      = map[uint64]error{}
	)
	for _, member := range members {
		wg.Go(func() {
			resp, err := fn(member)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				errs[member] = err
			} else {
				responses[member] = resp
			}
		})
	}
	wg.Wait()
	return responses, errs
}

// broadcast sends a request that needs no work to all members, and returns the responses that
// arrive in time.
func broadcast[Req any](
	ctx context.Context, n *Node, members []uint64, m method[Req, *kvdpb.RecoveryProgress], req Req,
) map[uint64]*kvdpb.RecoveryProgress {
	ctx, cancel := context.WithTimeout(ctx, n.scaled(callTimeout))
	defer cancel()
	responses, _ := each(members, func(member uint64) (*kvdpb.RecoveryProgress, error) { return m.call(ctx, n, member, req) })
	return responses
}

func (n *Node) progressOf(ctx context.Context, members []uint64) map[uint64]*kvdpb.RecoveryProgress {
	return broadcast(ctx, n, members, callProgress, &kvdpb.RecoveryProgressRequest{})
}

func idsOf(members []*kvdpb.Member) (ids []uint64) {
	for _, m := range members {
		ids = append(ids, m.Id)
	}
	return ids
}
