package safety

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxMembers limits the members in a request, and maxGroups the groups listed in a response.
	maxMembers = 1000
	maxGroups  = 100
)

// SafeToStop reports whether members are safe to stop or to lose permanently.
func (s *Safety) SafeToStop(ctx context.Context, req *kvdpb.SafeToStopRequest) (*kvdpb.SafeToStopResponse, error) {
	if n := len(req.Members); n == 0 || n > maxMembers {
		return nil, status.Errorf(codes.InvalidArgument, "kvd: the request names %d members; specify 1 to %d", n, maxMembers)
	}
	// Reject an unknown name before the slow check.
	if _, err := find(s.cfg.Placement.View(), req.Members); err != nil {
		if s.cfg.Placement.Barrier(ctx) != nil {
			return nil, err
		}
	}
	p := s.look(ctx, Depth{Tenants: true, Routes: !req.ForGood, Disks: !req.ForGood})
	if err := ctx.Err(); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	ids, err := find(p.View, req.Members)
	if err != nil {
		return nil, err
	}
	gone := Of(ids...)
	c := Judge(p.Groups, gone)
	least, costs := Current, c.Stalled
	if req.ForGood {
		least, costs = Behind, c.Lost
	}
	resp := &kvdpb.SafeToStopResponse{Safe: len(costs) == 0, MemberIds: ids, GroupCount: uint32(len(costs)), Majority: p.majority()}
	for _, g := range costs[:min(len(costs), maxGroups)] {
		if g.Tenant == "" {
			resp.Groups = append(resp.Groups, g.ID)
		}
	}
	who := p.names(ids)
	if why := p.stranded(gone); resp.Safe && why != "" {
		resp.Safe, resp.Why = false, fmt.Sprintf("the clients of %s could not move to every other member: %s", who, why)
		return resp, nil
	}
	if resp.Safe {
		resp.Why = fmt.Sprintf("%s may stop now: every shard keeps its quorum", who)
		if req.ForGood {
			resp.Why = fmt.Sprintf("%s may be lost for good: every shard keeps its quorum", who)
		}
		return resp, nil
	}
	resp.Hopeless = !slices.ContainsFunc(costs, func(g *Group) bool { return p.mayRecover(g, gone, least) })
	if req.ForGood {
		resp.Why = fmt.Sprintf("%s would lose the majority of replicas for good with %s", groups(costs), who)
	} else {
		verb := "is"
		if len(ids) > 1 {
			verb = "are"
		}
		resp.Why = fmt.Sprintf("%s could take no writes while %s %s away", groups(costs), who, verb)
	}
	resp.Why += ": " + p.because(costs[0], gone, least)
	return resp, nil
}

// find finds members by ID or, if no ID matches, by name.
func find(v *clusterstate.View, texts []string) ([]uint64, error) {
	var ids []uint64
	for _, text := range texts {
		id, notID := strconv.ParseUint(text, 16, 64)
		if notID != nil || v.Peer(id) == nil {
			var called []uint64
			for _, m := range slices.Concat(v.Members, v.Departing) {
				if text != "" && m.Name == text {
					called = append(called, m.Id)
				}
			}
			switch len(called) {
			case 0:
				return nil, status.Errorf(codes.InvalidArgument, "kvd: there is no member %q; the members are %s", text, describeMembers(v))
			case 1:
				id = called[0]
			default:
				return nil, status.Errorf(codes.InvalidArgument,
					"kvd: %d members are named %q, so specify the member ID; the members are %s", len(called), text, describeMembers(v))
			}
		}
		if !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids, nil
}

func describeMembers(v *clusterstate.View) string {
	const most = 12
	var texts []string
	for i, m := range v.Members {
		if i == most {
			texts = append(texts, fmt.Sprintf("and %d more", len(v.Members)-most))
			break
		}
		texts = append(texts, fmt.Sprintf("%s (%x)", cmp.Or(textutil.OneLine(m.Name), "unstarted member"), m.Id))
	}
	return strings.Join(texts, ", ")
}

// majority reports whether more than half of the placement group's voters run.
func (p *Picture) majority() bool {
	g := p.group(placement.Shard)
	return g != nil && g.holds(Behind, nil)
}

func (p *Picture) group(id uint64) *Group {
	for i := range p.Groups {
		if p.Groups[i].ID == id && p.Groups[i].Tenant == "" {
			return &p.Groups[i]
		}
	}
	return nil
}

// mayRecover reports whether group g may become able to do without the members in gone, with no
// action by an operator. That is the case if another replica is being added, may come back, or is
// catching up.
func (p *Picture) mayRecover(g *Group, gone Members, least State) bool {
	staying := 0
	for _, v := range g.Voters {
		if !gone[v.Member] {
			if v.State < least {
				return true
			}
			staying++
		}
	}
	// All remaining voters are healthy, so waiting for them to catch up would not help. Only new
	// replicas can help. The group must have fewer voters than it should, and the missing voters
	// together with the remaining ones must form a quorum.
	return g.Wanted > len(g.Voters) && replication.IsQuorum(staying+g.Wanted-len(g.Voters), g.Wanted)
}

// Name returns a member's name or, if it has none, its ID in hexadecimal like etcdctl.
func Name(v *clusterstate.View, member uint64) string { return v.Name(member) }

func (p *Picture) names(ids []uint64) string {
	texts := make([]string, len(ids))
	for i, id := range ids {
		texts[i] = Name(p.View, id)
	}
	return enumerate(texts)
}

func enumerate(texts []string) string {
	if len(texts) < 2 {
		return strings.Join(texts, "")
	}
	return strings.Join(texts[:len(texts)-1], ", ") + " and " + texts[len(texts)-1]
}

// groups summarizes raft groups for a message, naming the first few shards and tenants.
func groups(all []*Group) string {
	var shards, tenants, texts []string
	for _, g := range all {
		switch {
		case g.Tenant != "":
			tenants = append(tenants, g.Tenant)
		case g.ID == placement.Shard:
			texts = append(texts, "the placement group")
		default:
			shards = append(shards, fmt.Sprint(g.ID))
		}
	}
	// The groups of a tenant are adjacent, so Compact removes all duplicate names.
	return strings.Join(slices.Concat(texts, counted("shard", shards), counted("tenant", slices.Compact(tenants))), " and ")
}

// counted returns one phrase such as "5 shards (1, 2, 3, …)", or nil if names is empty.
func counted(kind string, names []string) []string {
	const most = 3
	switch n := len(names); {
	case n == 0:
		return nil
	case n == 1:
		return []string{kind + " " + names[0]}
	case n > most:
		return []string{fmt.Sprintf("%d %ss (%s, …)", n, kind, strings.Join(names[:most], ", "))}
	}
	return []string{fmt.Sprintf("%d %ss (%s)", len(names), kind, strings.Join(names, ", "))}
}

// because explains why a group would lose quorum without the members in gone.
func (p *Picture) because(g *Group, gone Members, least State) string {
	var down, silent, hung, slow, full, unsound, behind, relayed, links, good []string
	for _, v := range g.Voters {
		name := Name(p.View, v.Member)
		switch {
		case gone[v.Member]:
		case v.stateWithout(gone) >= least:
			good = append(good, name)
		case p.reports[v.Member] != nil && p.reports[v.Member].hung > 0:
			hung = append(hung, name)
		case p.fitness[v.Member].GetPausedForSpace() != "":
			full = append(full, name)
		case p.reports[v.Member] != nil && p.reports[v.Member].slowSyncs:
			slow = append(slow, name)
		case v.relayed && v.cutFrom != 0:
			links = append(links, name+" has no direct link to "+Name(p.View, v.cutFrom))
		case v.relayed:
			relayed = append(relayed, name)
		case v.State == Behind:
			behind = append(behind, name)
		case p.reports[v.Member] != nil:
			unsound = append(unsound, name)
		case p.connected[v.Member]:
			silent = append(silent, name)
		default:
			down = append(down, name)
		}
	}
	var texts []string
	say := func(names []string, one, many string) {
		if len(names) > 0 {
			slices.Sort(names)
			verb := one
			if len(names) > 1 {
				verb = many
			}
			texts = append(texts, enumerate(names)+" "+verb)
		}
	}
	say(down, "is down", "are down")
	say(silent, "does not answer", "do not answer")
	say(hung, "has a hung disk", "have hung disks")
	say(slow, "has a slow disk", "have slow disks")
	say(full, "has a full disk", "have full disks")
	say(unsound, "has no whole replica", "have no whole replicas")
	say(relayed, "has a broken link to another voter", "have broken links to other voters")
	say(behind, "has not caught up", "have not caught up")
	if texts = append(texts, links...); len(texts) > 0 {
		return enumerate(texts)
	}
	slices.Sort(good)
	text := "no other replica would remain"
	if len(good) > 0 {
		text = "only the replicas on " + enumerate(good) + " would remain"
	}
	if len(good) == 1 {
		text = "only the replica on " + good[0] + " would remain"
	}
	if n := g.Wanted - len(g.Voters); n > 0 {
		text += fmt.Sprintf(", and %d more to come", n)
	}
	return text
}

// Removal returns the reason why a member must not be removed now, or nil if it may be removed.
func (s *Safety) Removal(ctx context.Context, member uint64) (*placement.Refusal, error) {
	p := s.Look(ctx)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	needed := JudgeRemoval(p.Groups, member, p.leaving())
	if len(needed) == 0 {
		return nil, nil
	}
	who := Name(p.View, member)
	if len(p.View.Departing) > 0 && len(JudgeRemoval(p.Groups, member, nil)) == 0 {
		var before []uint64
		for _, m := range p.View.Departing {
			before = append(before, m.Id)
		}
		return &placement.Refusal{Passing: true, Why: fmt.Sprintf(
			"%s cannot be removed yet: replicas are still moving off %s, removed earlier. Nothing was changed: try again later",
			who, p.names(before))}, nil
	}
	return &placement.Refusal{Why: fmt.Sprintf(
		"%s must not be removed: %s would lose the majority of replicas permanently: %s. Nothing was changed: %s",
		who, groups(needed), p.because(needed[0], Of(member), Behind), p.WayOut(member))}, nil
}

// WayOut returns advice for an operator who tries to remove a member that is still needed.
func (p *Picture) WayOut(member uint64) string {
	wait := "kvctl member safe-to-stop --for-good --wait " + Argument(p.View, member)
	if p.reports[member] == nil {
		return "restart it with its data directory, then wait until other members have a copy of its data: " + wait
	}
	return "wait until other members have a copy of its data: " + wait
}

// Argument returns a shell argument that identifies a member: its name, or its hexadecimal ID if
// the name would need quoting or looks like a flag.
func Argument(v *clusterstate.View, member uint64) string {
	odd := func(r rune) bool {
		return !strings.ContainsRune("._-", r) && (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z')
	}
	if name := Name(v, member); strings.IndexFunc(name, odd) < 0 && !strings.HasPrefix(name, "-") {
		return name
	}
	return fmt.Sprintf("%x", member)
}
