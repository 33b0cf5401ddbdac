package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// addRoles creates roles during a burst of requests, to exercise writes to the cluster state. Each
// role has a new name, so a write that is lost, repeated or applied by only some members can be
// detected later.
func addRoles(r *round, via *member) {
	rng, end := r.newRand(), r.Now()+4*burstTime
	r.working.Go(func() {
		for err := error(nil); err == nil && r.Now() < end; time.Sleep(between(rng, 5*time.Millisecond, burstTime)) {
			r.Counts["roles"]++
			name := fmt.Sprint("r", r.Counts["roles"])
			err = within(callTimeout, func(ctx context.Context) error {
				_, err := via.cli.RoleAdd(ctx, name)
				return err
			})
			if err == nil {
				r.addedRoles = append(r.addedRoles, name)
			} else if errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
				r.Fail("the request to add the role %s was executed twice", name)
			}
		}
	})
}

// checkRoles checks that all members, former learners included, have the same roles.
func checkRoles(r *round) {
	r.until(recoveryTimeout, "all members have the same roles", func(ctx context.Context) error {
		var first []string
		for i, m := range r.members {
			if m.cli == nil {
				m.cli = r.connect(m.ClientURL(), r.members[0].cli.Token)
			}
			list, err := m.cli.RoleList(ctx)
			if err != nil {
				return fmt.Errorf("%s: %w", m.Name, err)
			}
			if i == 0 {
				first = list.Roles
			} else if !slices.Equal(first, list.Roles) {
				return fmt.Errorf("%s has %v, and %s has %v", r.members[0].Name, first, m.Name, list.Roles)
			}
		}
		for _, name := range r.addedRoles {
			if !slices.Contains(first, name) {
				r.Fail("the acknowledged role %s is lost", name)
			}
		}
		return nil
	})
}

// loseUnsyncedRole tests a cluster of one voter and one learner. It cuts the voter's power while
// the voter syncs a Raft log entry that creates a role. The learner must not have applied that
// unsynced entry.
//
// This is the last fault of a simulation, because a later Raft snapshot could hide a difference
// between the two members.
func (r *round) loseUnsyncedRole() {
	voter := r.members[0]
	voter.SyncDelay = time.Second
	addRoles(r, voter)
	time.Sleep(between(r.rng, 10*time.Millisecond, 200*time.Millisecond))
	r.Note("FAULT power-loss: %s, while it syncs a new role", voter.Name)
	r.Counts["faults"]++
	voter.PowerOff()
	r.heal()
	r.checkService()
}
