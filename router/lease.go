package router

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
)

// Lease sends a client lease operation to the owner of the shard that holds the encoded key. It
// follows redirects and retries. Lease operations are safe to repeat, so Lease also retries after a
// lost response. In that case it sets unsure, because the earlier attempt may have taken effect.
// Lease modifies call.
func (r *Router) Lease(ctx context.Context, key []byte, call *kvdpb.LeaseCall) (answer *kvdpb.LeaseAnswer, unsure bool, err error) {
	f := r.shardClient.takeFlight()
	defer r.shardClient.putFlight(f)
	bounded, cancel := context.WithDeadline(ctx, f.began.Add(r.cfg.RequestTimeout))
	defer cancel()
	for attempt := 0; ; {
		d := r.shardClient.routes.lookup(key)
		answer, err = nil, errNotBatched
		if id := call.GetKeepAlive(); id != 0 && attempt == 0 && d != nil {
			answer, err = r.renewals.renew(bounded, d, id)
		}
		if errors.Is(err, errNotBatched) {
			answer, err = r.shardClient.tryLease(bounded, d, attempt, call)
		}
		if err == nil {
			return answer, unsure, nil
		}
		switch judge(err) {
		case final:
			if bounded.Err() != nil && ctx.Err() == nil {
				err = errTimeout
			}
			return answer, unsure, clientError(err)
		case unknown:
			unsure, call.Repeated = true, true
		}
		if attempt, err = r.shardClient.nextTry(ctx, f, d, attempt, false, err); err != nil {
			return nil, unsure, clientError(err)
		}
	}
}

// tryLease makes one attempt at a lease call. The response may carry a revision even if the call
// has failed.
func (sc *shardClient) tryLease(ctx context.Context, d *kvdpb.Descriptor, attempt int, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
	return callOwner(ctx, sc, d, attempt,
		func(rep Replica) (*kvdpb.LeaseAnswer, error) { return rep.Lease(ctx, call) },
		func(ctx context.Context, conn *grpc.ClientConn) (*kvdpb.LeaseAnswer, error) {
			call.Shard, call.Voter, call.VoteTerm = d.Shard, sc.cfg.Member, sc.cfg.Votes.Vote()
			return kvdpb.NewLeasesClient(conn).Call(ctx, call)
		})
}

// leaseServer serves the lease operations that other members forward.
type leaseServer struct {
	kvdpb.UnimplementedLeasesServer
	replicas Replicas
}

// Call implements kvdpb.LeasesServer.
func (s *leaseServer) Call(ctx context.Context, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
	// A gateway of level 10 wraps a call that has an auth version.
	if inner := call.GetChecked(); inner != nil {
		call = inner
	}
	if call.GetStep() == nil {
		return nil, status.Error(codes.InvalidArgument, "kvd: no step about a lease")
	}
	var answer *kvdpb.LeaseAnswer
	err := link.ErrNoReplica
	if rep, ok := s.replicas.Replica(call.Shard); ok {
		answer, err = rep.Lease(ctx, call)
	}
	if err == nil {
		return answer, nil
	}
	failed := &kvdpb.LeaseAnswer{Failure: appendError(nil, err)}
	if answer != nil {
		failed = proto.Clone(answer).(*kvdpb.LeaseAnswer)
		failed.Failure = appendError(nil, err)
	}
	return failed, nil
}
