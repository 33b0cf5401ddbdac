package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// membershipTimeout limits one step of a membership change. It is long, because the step may
// overlap with many faults.
const membershipTimeout = 10 * time.Minute

// changeMembers performs the next membership change for one extra member: it adds the member as a
// learner, promotes it, or removes it. Each change is retried until the member list shows its
// result.
func changeMembers(_ context.Context, o *operator) error {
	r := o.round
	if r.changingMembers || r.has(tenantFeature) {
		return errors.New("skipped")
	}
	r.changingMembers = true
	defer func() { r.changingMembers = false }()
	if len(r.members) == r.initialMembers {
		r.join(o.via)
		return nil
	}
	if m := r.members[r.initialMembers]; !r.promote(o.via, m) {
		r.remove(o.via, m)
	}
	return nil
}

// listed returns the member list entry that has the given peer URL, or nil if there is none.
func (m *member) listed(ctx context.Context, peerURL string) (*pb.Member, error) {
	list, err := m.cli.MemberList(ctx)
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(list.Members, func(m *pb.Member) bool { return slices.Contains(m.PeerURLs, peerURL) }); i >= 0 {
		return list.Members[i], nil
	}
	return nil, nil
}

func (r *round) join(via *member) {
	m := r.newMember()
	r.until(membershipTimeout, "adding "+m.Name, func(ctx context.Context) error { return via.enlist(ctx, m, true) })
	r.startAdded(m)
}

// enlist adds a member to the member list, unless an earlier attempt has done so.
func (m *member) enlist(ctx context.Context, added *member, learner bool) error {
	add := m.cli.MemberAdd
	if learner {
		add = m.cli.MemberAddAsLearner
	}
	entry, err := m.listed(ctx, added.PeerURL())
	if err == nil && entry == nil {
		_, err = add(ctx, []string{added.PeerURL()})
	}
	return err
}

// startAdded starts a member that has just been added to the member list.
func (r *round) startAdded(m *member) {
	r.members = append(r.members, m)
	m.Flags = append(m.Flags, r.initialCluster(), "--initial-cluster-state=existing")
	// Allow the new member to exit, because its first start fails if a fault keeps it from reaching
	// the cluster.
	m.mayExit = true
	m.Start()
}

// promote promotes a member, and reports whether it was a learner.
func (r *round) promote(via, m *member) (wasLearner bool) {
	r.until(membershipTimeout, "promoting "+m.Name, func(ctx context.Context) error {
		entry, err := via.listed(ctx, m.PeerURL())
		switch {
		case err != nil:
			return err
		case entry == nil:
			return fmt.Errorf("%s is not in the member list", m.Name)
		case entry.IsLearner:
			wasLearner = true
			_, err = via.cli.MemberPromote(ctx, entry.ID)
		}
		return err
	})
	return wasLearner
}

func (r *round) remove(via, m *member) {
	m.mayExit, m.leaving = true, true
	r.until(membershipTimeout, "removing "+m.Name, func(ctx context.Context) error { return via.delist(ctx, m) })
	r.members = r.others(m)
	m.Kill()
}

// delist removes a member, unless it is no longer listed.
func (m *member) delist(ctx context.Context, removed *member) error {
	entry, err := m.listed(ctx, removed.PeerURL())
	if err == nil && entry != nil {
		_, err = m.cli.MemberRemove(ctx, entry.ID)
	}
	return err
}
