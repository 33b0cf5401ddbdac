package safety

import (
	"context"
	"fmt"
	"strings"

	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
)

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
	if p.answers[member] == nil {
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
