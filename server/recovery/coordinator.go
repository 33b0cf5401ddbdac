package recovery

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/recovery/forcenew"
)

const (
	// stepWait is how long Advance waits for progress before it reports what it is waiting for.
	stepWait = 5 * time.Second
	// pausingTimeout is how long the coordinator waits for the other survivors to pause.
	pausingTimeout = 2 * time.Minute
)

// Feature returns the service kvdpb.RecoveryAdmin.
func (n *Node) Feature() feature.Feature {
	plan := feature.Policy{Availability: feature.OnLearners, Cost: feature.Free, Waits: true}
	advance := plan
	advance.Audit, advance.Describe = feature.AuditAll, func(req any, line *feature.AuditLine) {
		line.Target = "recover --lost " + strings.Join(req.(*kvdpb.RecoverRequest).GetLost(), ",")
	}
	return feature.Feature{Methods: []feature.Method{
		feature.Unary(kvdpb.RecoveryAdmin_Plan_FullMethodName, plan, n.serve(n.preview)),
		feature.Unary(kvdpb.RecoveryAdmin_Advance_FullMethodName, advance, n.serve(n.advance)),
	}}
}

type handler = func(context.Context, *kvdpb.RecoverRequest) (*kvdpb.RecoverResponse, error)

// serve validates a request, and runs one handler at a time within this run.
func (n *Node) serve(handle handler) handler {
	return func(ctx context.Context, req *kvdpb.RecoverRequest) (*kvdpb.RecoverResponse, error) {
		if len(req.Lost) == 0 && !n.losesNoMember() || slices.Contains(req.Lost, "") {
			return nil, status.Error(codes.InvalidArgument, "kvd: --lost needs the names of the lost members, separated by commas")
		}
		ctx, leave, err := n.enter(ctx)
		if err != nil {
			return nil, err
		}
		defer leave()
		var resp *kvdpb.RecoverResponse
		select {
		case n.advancing <- struct{}{}:
			n.host.RefreshMembers(ctx, nil)
			resp, err = handle(ctx, req)
			<-n.advancing
		case <-ctx.Done():
			err = ctx.Err()
		}
		if _, deliberate := status.FromError(err); !deliberate && n.ctx.Err() != nil {
			return nil, errRestarting
		}
		return resp, err
	}
}

// earlier returns the committed recovery that has removed all of the named members, or nil.
func (n *Node) earlier(l names) *kvdpb.RecoveryOrder {
	n.mu.Lock()
	o := n.mu.committed
	n.mu.Unlock()
	if lost, _ := n.split(l); len(lost) > 0 || len(l.beyond(o)) > 0 {
		return nil
	}
	return o
}

func (n *Node) preview(ctx context.Context, req *kvdpb.RecoverRequest) (*kvdpb.RecoverResponse, error) {
	if o := n.earlier(req.Lost); o != nil {
		return n.report(ctx, o)
	}
	n.mu.Lock()
	o := n.mu.prepared
	n.mu.Unlock()
	if o != nil && len(names(req.Lost).beyond(o)) == 0 {
		return &kvdpb.RecoverResponse{Phase: kvdpb.RecoverResponse_COMMITTING, Plan: o.Plan}, nil
	}
	p, _, err := n.plan(ctx, req.Lost)
	if err == nil {
		err = checkNeeded(p)
	}
	if err != nil {
		return nil, err
	}
	if err := n.audit(ctx, p, req); err != nil {
		return nil, err
	}
	return &kvdpb.RecoverResponse{Plan: p.Summary}, nil
}

// report says how far a committed recovery has got.
func (n *Node) report(ctx context.Context, o *kvdpb.RecoveryOrder) (*kvdpb.RecoverResponse, error) {
	v := n.cluster.Placement.View()
	members := slices.DeleteFunc(slices.Clone(o.Plan.Survivors), func(m *kvdpb.Member) bool { return v.Member(m.Id) == nil })
	progress := n.progressOf(ctx, idsOf(members))
	starting := func(m *kvdpb.Member) bool { return progress[m.Id].GetCommitted() != o.Id || !progress[m.Id].Ready }
	members = slices.DeleteFunc(members, func(m *kvdpb.Member) bool { return !starting(m) && progress[m.Id].Unfinished == 0 })
	resp := &kvdpb.RecoverResponse{Phase: kvdpb.RecoverResponse_RESUMING, Plan: o.Plan, WaitingFor: forcenew.Names(members, ", ")}
	if !slices.ContainsFunc(members, starting) {
		tenants, err := n.awaitedTenants(ctx)
		if err != nil {
			return nil, err
		}
		resp.WaitingFor = cmp.Or(tenants, resp.WaitingFor)
	}
	if resp.WaitingFor == "" {
		resp.Phase = kvdpb.RecoverResponse_DONE
	}
	return resp, nil
}

func (n *Node) advance(ctx context.Context, req *kvdpb.RecoverRequest) (*kvdpb.RecoverResponse, error) {
	if o := n.earlier(req.Lost); o != nil {
		for deadline := time.Now().Add(stepWait); ; {
			resp, err := n.report(ctx, o)
			if err != nil || resp.Phase == kvdpb.RecoverResponse_DONE || time.Now().After(deadline) || !timeutil.Sleep(ctx, pollInterval) {
				return resp, err
			}
		}
	}
	n.mu.Lock()
	o := n.mu.prepared
	n.mu.Unlock()
	switch {
	case o != nil:
		return n.awaitDecision(ctx, o, req.Lost)
	case n.Paused():
		return n.delegate(ctx, req)
	}
	p, _, err := n.plan(ctx, req.Lost)
	if err == nil {
		err = checkNeeded(p)
	}
	if err == nil {
		err = checkConsent(p, req)
	}
	if err != nil {
		return nil, err
	}
	// The end of this member's own run must not cancel the calls to the others.
	broadcast(context.WithoutCancel(ctx), n, idsOf(p.Summary.Survivors), callPause, &kvdpb.PauseRequest{Lost: idsOf(p.Summary.Lost)})
	return &kvdpb.RecoverResponse{Phase: kvdpb.RecoverResponse_PAUSING}, nil
}

// awaitDecision waits for the outcome of a prepared order, which ends this run.
func (n *Node) awaitDecision(ctx context.Context, o *kvdpb.RecoveryOrder, l names) (*kvdpb.RecoverResponse, error) {
	if lost, others := n.split(l); slices.ContainsFunc(o.Plan.Survivors, l.has) {
		if err := n.checkLost(ctx, lost, others, nil); err != nil {
			return nil, err
		}
		if _, err := n.Pause(ctx, &kvdpb.PauseRequest{Lost: idsOf(lost)}); err != nil {
			return nil, err
		}
		timeutil.Sleep(ctx, stepWait)
		return &kvdpb.RecoverResponse{Phase: kvdpb.RecoverResponse_PAUSING}, nil
	}
	resp := &kvdpb.RecoverResponse{Phase: kvdpb.RecoverResponse_COMMITTING, Plan: o.Plan}
	if timeutil.Sleep(ctx, stepWait) {
		progress := n.progressOf(ctx, idsOf(o.Plan.Survivors))
		resp.WaitingFor = forcenew.Names(slices.DeleteFunc(slices.Clone(o.Plan.Survivors), func(m *kvdpb.Member) bool {
			return progress[m.Id].GetPrepared() == o.Id
		}), ", ")
	}
	return resp, nil
}

// commit plans the recovery once all survivors are paused, and sends them their orders. After an
// error, the survivors resume unchanged. If yield is set, only the survivor with the lowest ID
// sends orders.
func (n *Node) commit(ctx context.Context, req *kvdpb.RecoverRequest, yield bool) (_ *kvdpb.RecoverResponse, err error) {
	_, others := n.split(req.Lost)
	defer func() {
		if err != nil {
			broadcast(context.WithoutCancel(ctx), n, idsOf(others), callUnpause, &kvdpb.PauseRequest{})
		}
	}()
	defer n.keepPaused(ctx, idsOf(others))()
	p, surveys, err := n.plan(ctx, req.Lost)
	if err == nil {
		err = checkConsent(p, req)
	}
	if err != nil {
		return nil, err
	}
	if yield && slices.ContainsFunc(surveys, func(s *kvdpb.SurveyResponse) bool {
		return s.Member < n.disk.Member && s.Progress.GetPause() != 0
	}) {
		return &kvdpb.RecoverResponse{Phase: kvdpb.RecoverResponse_PAUSING}, nil // the next step is delegated
	}
	pauses := map[uint64]uint64{}
	for _, s := range surveys {
		if s.Progress.GetPrepared() != 0 {
			return nil, status.Error(codes.Aborted, "kvd: another recovery is in progress")
		}
		if slices.Contains(idsOf(p.Summary.Survivors), s.Member) {
			pauses[s.Member] = s.Progress.GetPause()
		}
	}
	if running := slices.DeleteFunc(slices.Clone(p.Summary.Survivors), func(m *kvdpb.Member) bool { return pauses[m.Id] != 0 }); len(running) > 0 {
		if time.Since(n.began) > n.scaled(pausingTimeout) {
			return nil, refuse("cannot recover, because %s did not pause: see the log there", forcenew.Names(running, ", "))
		}
		broadcast(ctx, n, idsOf(running), callPause, &kvdpb.PauseRequest{Lost: idsOf(p.Summary.Lost)})
		return &kvdpb.RecoverResponse{Phase: kvdpb.RecoverResponse_PAUSING, WaitingFor: forcenew.Names(running, ", ")}, nil
	}
	if err := n.audit(ctx, p, req); err != nil {
		return nil, err
	}
	if err := checkConsent(p, req); err != nil {
		return nil, err
	}
	return n.prepareAll(ctx, p, pauses, req.Lost)
}

func (n *Node) prepareAll(ctx context.Context, p *forcenew.Plan, pauses map[uint64]uint64, l names) (*kvdpb.RecoverResponse, error) {
	id, err := datadir.NewIncarnation()
	if err != nil {
		return nil, err
	}
	_, errs := each(idsOf(p.Summary.Survivors), func(member uint64) (*kvdpb.RecoveryProgress, error) {
		return callPrepare.call(ctx, n, member, &kvdpb.RecoveryOrder{
			Id: id, Pauses: pauses, Plan: p.Summary, Requested: l, Clusters: p.Order(member, n.disk.Member),
		})
	})
	for _, m := range p.Summary.Survivors {
		switch err := errs[m.Id]; {
		case err == nil:
		case status.Code(err) == codes.Unknown && ctx.Err() == nil, status.Code(err) == codes.ResourceExhausted:
			return nil, refuse("cannot recover, and nothing was changed: %s: %s", forcenew.Names([]*kvdpb.Member{m}, ""), status.Convert(err).Message())
		default: // the member may have prepared, so the next step finds out the outcome
			return nil, status.Errorf(codes.Aborted, "kvd: lost contact with %s", forcenew.Names([]*kvdpb.Member{m}, ""))
		}
	}
	return &kvdpb.RecoverResponse{Phase: kvdpb.RecoverResponse_COMMITTING, Plan: p.Summary}, nil
}

// keepPaused renews the members' pauses until stop is called.
func (n *Node) keepPaused(ctx context.Context, members []uint64) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for range timeutil.Every(ctx, pauseTimeout/10) {
			broadcast(ctx, n, members, callPause, &kvdpb.PauseRequest{Renew: true})
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}
