package safety

import (
	"fmt"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/internal/base/shellquote"
	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// brokenLink is a pair of members that reach each other only through a relay. a is the lower id.
type brokenLink struct{ a, b, via uint64 }

func (p *Picture) brokenLinks() (all []brokenLink) {
	for _, member := range slices.Sorted(maps.Keys(p.fitness)) {
		for _, r := range p.fitness[member].GetRelayed() {
			l := brokenLink{min(member, r.MemberId), max(member, r.MemberId), r.Via}
			if !slices.ContainsFunc(all, func(known brokenLink) bool { return known.a == l.a && known.b == l.b }) {
				all = append(all, l)
			}
		}
	}
	return all
}

// discountFullDisks keeps members that are out of space or inodes from counting towards a quorum.
func (p *Picture) discountFullDisks() {
	for member, report := range p.fitness {
		if report.GetOutOfInodes() == "" && report.GetPausedForSpace() == "" {
			continue
		}
		for i := range p.Groups {
			if v := p.Groups[i].voter(member); v != nil && v.Standing == Current {
				v.Standing = Behind
			}
		}
	}
}

// discountBrokenLinks handles pairs of voters that reach each other only through a relay. It lets
// only one voter of each pair count toward a group's quorum, because the member that is about to
// stop may be their only relay.
func (p *Picture) discountBrokenLinks() {
	for _, l := range p.brokenLinks() {
		for i := range p.Groups {
			a, b := p.Groups[i].voter(l.a), p.Groups[i].voter(l.b)
			if a != nil && b != nil && a.Standing == Current && b.Standing == Current {
				b.Standing, b.relayed = Behind, true
			}
		}
	}
}

// Impairments lists the broken links and slow disks that the members report.
func (p *Picture) Impairments() (all []*kvdpb.Problem) {
	for _, l := range p.brokenLinks() {
		a, b, via := Name(p.View, l.a), Name(p.View, l.b), Name(p.View, l.via)
		all = append(all, &kvdpb.Problem{
			Kind: kvdpb.Problem_LINK_BROKEN, MemberId: l.b,
			What:   fmt.Sprintf("the link between %s and %s is broken; %s relays their traffic", a, b, via),
			Advice: fmt.Sprintf("check the network and firewalls between %s and %s, and keep %s running", a, b, via),
		})
	}
	for _, member := range slices.Sorted(maps.Keys(p.fitness)) {
		if p.fitness[member].GetOutOfInodes() != "" {
			all = append(all, &kvdpb.Problem{
				Kind: kvdpb.Problem_DISK_NEARLY_FULL, MemberId: member,
				What: fmt.Sprintf("the disk of %s has no free inodes, so the member cannot create files", Name(p.View, member)),
				Advice: "delete files of other programs on that disk, and the member recovers automatically; " +
					"to check inode usage, run this on that member's host",
				Command: suggest.CheckInodes,
			})
		} else if dir := p.fitness[member].GetPausedForSpace(); dir != "" {
			all = append(all, &kvdpb.Problem{
				Kind: kvdpb.Problem_DISK_NEARLY_FULL, MemberId: member,
				What: fmt.Sprintf("the disk of %s is full: its replicas are paused and do not count toward quorum", Name(p.View, member)),
				Advice: "treat the member as down: if a shard loses quorum without it, reads can fail as well as writes. " +
					"Free up disk space or add a member, and the member recovers automatically; " +
					"to check disk usage, run this on that member's host",
				Command: "df -h " + shellquote.Quote(dir, ":"),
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
