package safety

import (
	"fmt"
	"maps"
	"slices"

	"al.essio.dev/pkg/shellescape"

	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxReason limits the characters of a connection's error in a message.
const maxReason = 300

// brokenLink is a pair of running members without a complete direct link. a is the lower id. Either
// the member via relays between them, or via is 0 and a connection is missing.
type brokenLink struct {
	a, b, via uint64
	// from is the member that lacks a connection to the other one, and reason is its error.
	from   uint64
	reason string
}

func (p *Picture) brokenLinks() (all []brokenLink) {
	add := func(from, to, via uint64, reason string) {
		l := brokenLink{a: min(from, to), b: max(from, to), via: via, from: from, reason: reason}
		if !slices.ContainsFunc(all, func(known brokenLink) bool { return known.a == l.a && known.b == l.b }) {
			all = append(all, l)
		}
	}
	members := slices.Sorted(maps.Keys(p.fitness))
	for _, member := range members {
		for _, r := range p.fitness[member].GetRelayed() {
			add(member, r.MemberId, r.Via, "")
		}
	}
	for _, member := range members {
		for _, m := range p.fitness[member].GetMissing() {
			// A member that does not respond is reported as down instead.
			if p.fitness[m.MemberId] != nil {
				add(member, m.MemberId, 0, m.Reason)
			}
		}
	}
	return all
}

// discountDisks keeps members from counting toward a quorum if they are out of space or inodes, or
// have very slow syncs. A slow member keeps up with an idle shard, but an election that needs its
// vote times out.
func (p *Picture) discountDisks() {
	for _, member := range p.View.Everybody() {
		a, report := p.reports[member], p.fitness[member]
		slow := a != nil && a.slowSyncs
		if !slow && report.GetOutOfInodes() == "" && report.GetPausedForSpace() == "" {
			continue
		}
		for i := range p.Groups {
			if v := p.Groups[i].voter(member); v != nil && v.State == Current {
				v.State = Behind
			}
		}
	}
}

// discountBrokenLinks handles pairs of voters without a direct link. It lets only one voter of each
// pair count toward a group's quorum, because the member that is about to stop may be the only one
// that both can reach.
func (p *Picture) discountBrokenLinks() {
	for _, l := range p.brokenLinks() {
		for i := range p.Groups {
			a, b := p.Groups[i].voter(l.a), p.Groups[i].voter(l.b)
			switch {
			case a == nil || b == nil:
			case a.State == Current && b.State == Current:
				b.State, b.relayed, b.cutFrom = Behind, true, a.Member
			case (a.relayed || a.State == Current) && (b.relayed || b.State == Current):
				a.cutFrom, b.cutFrom = 0, 0
			}
		}
	}
}

// linkProblem describes a broken link for the status.
func (p *Picture) linkProblem(l brokenLink) *kvdpb.Problem {
	a, b := Name(p.View, l.a), Name(p.View, l.b)
	problem := &kvdpb.Problem{Kind: kvdpb.Problem_LINK_BROKEN, MemberId: l.b}
	if l.via != 0 {
		via := Name(p.View, l.via)
		problem.What = fmt.Sprintf("the link between %s and %s is broken; %s relays their traffic", a, b, via)
		problem.Advice = fmt.Sprintf("check the network and firewalls between %s and %s, and keep %s running", a, b, via)
		return problem
	}
	problem.What = fmt.Sprintf("the link between %s and %s is missing; %s cannot connect: %.*q", a, b, Name(p.View, l.from), maxReason, l.reason)
	problem.Advice = fmt.Sprintf("check name resolution, peer certificates and firewalls between %s and %s, "+
		"and keep the other members running until the link is back", a, b)
	return problem
}

// Impairments lists the broken links and slow disks that the members report.
func (p *Picture) Impairments() (all []*kvdpb.Problem) {
	for _, l := range p.brokenLinks() {
		all = append(all, p.linkProblem(l))
	}
	for _, member := range slices.Sorted(maps.Keys(p.fitness)) {
		if p.fitness[member].GetOutOfInodes() != "" {
			all = append(all, &kvdpb.Problem{
				Kind: kvdpb.Problem_DISK_NEARLY_FULL, MemberId: member,
				What: fmt.Sprintf("the disk of %s has no free inodes, so the member cannot create files", Name(p.View, member)),
				Advice: "delete files of other programs on that disk, and the member recovers automatically; " +
					"to check inode usage, run this on that member's host",
				Command: textutil.CheckInodes,
			})
		} else if dir := p.fitness[member].GetPausedForSpace(); dir != "" {
			all = append(all, &kvdpb.Problem{
				Kind: kvdpb.Problem_DISK_NEARLY_FULL, MemberId: member,
				What: fmt.Sprintf("the disk of %s is full: its replicas are paused and do not count toward quorum", Name(p.View, member)),
				Advice: "treat the member as down: if a shard loses quorum without it, reads can fail as well as writes. " +
					"Free up disk space or add a member, and the member recovers automatically; " +
					"to check disk usage, run this on that member's host",
				Command: "df -h " + shellescape.Quote(dir),
			})
		} else if p.fitness[member].GetSlowDisk() {
			all = append(all, &kvdpb.Problem{
				Kind: kvdpb.Problem_DISK_SLOW, MemberId: member,
				What: fmt.Sprintf("%s has a slow disk; its shards move to members with faster disks", Name(p.View, member)),
				Advice: "check the disk of that member; the problem clears when writes have been fast for 10 seconds, " +
					"or for up to 5 minutes if it keeps returning",
			})
		}
	}
	return all
}
