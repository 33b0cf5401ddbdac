package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/server/recovery/forcenew"
)

// reachTimeout is how long the coordinator waits for a member, which may be restarting.
const reachTimeout = 10 * time.Second

// names are the members that the operator has declared lost, by name or hexadecimal ID.
type names []string

func matches(name string, m *kvdpb.Member) bool {
	id, err := strconv.ParseUint(name, 16, 64)
	return name != "" && name == m.Name || err == nil && id == m.Id
}

func (l names) has(m *kvdpb.Member) bool {
	return slices.ContainsFunc(l, func(name string) bool { return matches(name, m) })
}

// unknown returns the names that none of the members has.
func (l names) unknown(members []*kvdpb.Member) names {
	return slices.DeleteFunc(slices.Clone(l), func(name string) bool {
		return slices.ContainsFunc(members, func(m *kvdpb.Member) bool { return matches(name, m) })
	})
}

// beyond returns the names that an order does not cover. o may be nil.
func (l names) beyond(o *kvdpb.RecoveryOrder) names {
	return slices.DeleteFunc(l.unknown(o.GetPlan().GetLost()), func(name string) bool { return slices.Contains(o.GetRequested(), name) })
}

func refuse(format string, args ...any) error {
	return status.Errorf(codes.FailedPrecondition, "kvd: "+format, args...)
}

// split divides the members that this member knows into the lost and the other ones.
func (n *Node) split(l names) (lost, others []*kvdpb.Member) {
	for _, m := range n.members() {
		if l.has(m) {
			lost = append(lost, m)
		} else {
			others = append(others, m)
		}
	}
	return lost, others
}

// checkLost fails if a lost member responds to this member, or is connected to a surveyed one.
func (n *Node) checkLost(ctx context.Context, lost, others []*kvdpb.Member, surveys []*kvdpb.SurveyResponse) error {
	running, errs := each(idsOf(lost), func(id uint64) (bool, error) {
		if id == n.disk.Member || slices.ContainsFunc(surveys, func(s *kvdpb.SurveyResponse) bool { return slices.Contains(s.Connected, id) }) {
			return true, nil
		}
		urls := lost[slices.IndexFunc(lost, func(m *kvdpb.Member) bool { return m.Id == id })].PeerUrls
		if slices.ContainsFunc(others, func(m *kvdpb.Member) bool { return joining.SharesURL(m.PeerUrls, urls) }) {
			return false, nil // the member's replacement would respond
		}
		return n.host.Identity.Responds(ctx, n.host.Config, id, urls)
	})
	if alive := slices.DeleteFunc(slices.Clone(lost), func(m *kvdpb.Member) bool { return !running[m.Id] }); len(alive) > 0 {
		return refuse("cannot recover, because %s still responds: take it out of --lost, or stop it permanently first",
			forcenew.Names(alive, ", "))
	}
	return errors.Join(append(slices.Collect(maps.Values(errs)), ctx.Err())...)
}

// survey returns the surveys of those members that respond.
func (n *Node) survey(ctx context.Context, members []*kvdpb.Member) (surveys []*kvdpb.SurveyResponse, _ error) {
	deadline := time.Now().Add(n.scaled(reachTimeout))
	found, errs := each(idsOf(members), func(member uint64) (*kvdpb.SurveyResponse, error) {
		for {
			// Only the survey itself may take long, so a hung member must first respond to a ping.
			ping, cancel := context.WithTimeout(ctx, n.scaled(callTimeout))
			_, err := callProgress.call(ping, n, member, &kvdpb.RecoveryProgressRequest{})
			cancel()
			if err == nil {
				if s, err := callSurvey.call(ctx, n, member, &kvdpb.SurveyRequest{}); status.Code(err) != codes.Unavailable {
					return s, err
				}
			}
			if time.Now().After(deadline) || !timeutil.Sleep(ctx, pollInterval) {
				return nil, nil
			}
		}
	})
	for _, m := range members {
		name := forcenew.Names([]*kvdpb.Member{m}, "")
		switch err := errs[m.Id]; {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case err != nil:
			return nil, refuse("cannot recover, because %s cannot read its data: %s. Repair it, or stop it and add it to --lost",
				name, status.Convert(err).Message())
		case found[m.Id] != nil:
			surveys = append(surveys, found[m.Id])
		}
	}
	return surveys, nil
}

// plan surveys the survivors and plans the recovery, without the audit of transactions.
func (n *Node) plan(ctx context.Context, l names) (*forcenew.Plan, []*kvdpb.SurveyResponse, error) {
	lost, others := n.split(l)
	if err := n.checkLost(ctx, lost, others, nil); err != nil {
		return nil, nil, err
	}
	surveys, err := n.survey(ctx, others)
	if err == nil {
		err = n.checkSurveyed(surveys)
	}
	if err != nil {
		return nil, nil, err
	}
	// The newest cluster state may list members that this member does not know.
	n.mu.Lock()
	fresh, known := l.beyond(n.mu.committed), lost
	n.mu.Unlock()
	for _, s := range surveys {
		for _, c := range s.Clusters[:min(len(s.Clusters), 1)] {
			known = slices.Concat(known, c.State.GetMembers(), c.State.GetDeparting())
		}
	}
	if unknown := fresh.unknown(known); len(unknown) > 0 {
		return nil, nil, status.Errorf(codes.InvalidArgument, "kvd: the cluster has no member %q; its members are %s",
			unknown[0], forcenew.Names(slices.Concat(lost, others), ", "))
	}
	p, err := forcenew.NewPlan(surveys, l.has)
	if silent, ok := errors.AsType[*forcenew.UnaccountedError](err); ok {
		return nil, nil, n.explainSilence(silent, l)
	} else if err != nil {
		return nil, nil, refuse("cannot recover: %v", err)
	}
	if !slices.Contains(idsOf(p.Summary.Survivors), n.disk.Member) {
		return nil, nil, refuse("this member was removed from the cluster: run the command against %s", forcenew.Names(p.Summary.Survivors, " or "))
	}
	return p, surveys, n.checkLost(ctx, p.Summary.Lost, p.Summary.Survivors, surveys)
}

func (n *Node) explainSilence(silent *forcenew.UnaccountedError, l names) error {
	v := n.cluster.Placement.View()
	advice := fmt.Sprintf("start every surviving member, or if the data is gone for good, use --lost %s",
		strings.Join(append(slices.Clone(l), forcenew.Names(silent.Members, ",")), ","))
	if slices.ContainsFunc(silent.Members, func(m *kvdpb.Member) bool { return v.Peer(m.Id) == nil }) {
		advice = "this member's list of members is outdated, so first run the command against another member. Otherwise " + advice
	}
	return refuse("cannot recover, because there is %v: %s", silent, advice)
}

// audit completes a plan. The errors of a survivor that restarts remain retryable.
func (n *Node) audit(ctx context.Context, p *forcenew.Plan, req *kvdpb.RecoverRequest) error {
	err := p.Audit(ctx, func(ctx context.Context, host uint64, req *kvdpb.TraceRequest) (*kvdpb.TraceResponse, error) {
		return callTrace.call(ctx, n, host, req)
	}, req.Partial)
	if code := status.Code(err); err == nil || ctx.Err() != nil || code == codes.Unavailable || code == codes.Canceled {
		return cmp.Or(ctx.Err(), err)
	}
	return refuse("cannot recover, because the surviving replicas cannot be checked: %s", status.Convert(err).Message())
}

// losesNoMember reports whether a recovery without lost members is due, or was the last one.
func (n *Node) losesNoMember() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.disk.Restored || n.mu.committed != nil && len(n.mu.committed.Plan.GetLost()) == 0
}

func checkNeeded(p *forcenew.Plan) error {
	if p.Needed() {
		return nil
	}
	return refuse("there is nothing to recover, because every shard and tenant has its quorum: " +
		"remove each lost member with kvctl member remove")
}

// checkConsent fails if the plan has a cost to which the operator has not consented.
func checkConsent(p *forcenew.Plan, req *kvdpb.RecoverRequest) error {
	if err := admin.CheckConsent(p.Summary, req, "--partial"); err != nil {
		return refuse("cannot recover, because %v", err)
	}
	return nil
}
