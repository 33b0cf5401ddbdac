package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

const (
	// probeWarmUp is how long the clients run before the failure. It lets them open all connections
	// and renew their leases once.
	probeWarmUp  = 3 * time.Second
	setupTimeout = 2 * time.Minute
)

// failure is one way in which a member fails.
type failure struct {
	name, description string
	// disks gives each member a file system of its own.
	disks  bool
	inject func(r *rig, victim *cluster.Member) error
}

var allFailures = []failure{
	{name: "kill", description: "Process is killed", inject: func(_ *rig, m *cluster.Member) error { return m.Kill() }},
	{name: "power", description: "Machine dies", inject: func(r *rig, m *cluster.Member) error {
		return errors.Join(r.machines[m.Index].Unplug(), m.Kill())
	}},
	{name: "freeze", description: "Process freezes", inject: func(_ *rig, m *cluster.Member) error { return m.Pause() }},
	{name: "disk", description: "Disk hangs", disks: true, inject: func(r *rig, m *cluster.Member) error { return r.disks[m.Index].Freeze() }},
	{name: "drop", description: "Connections are dropped silently", inject: func(r *rig, m *cluster.Member) error {
		return r.machines[m.Index].DropPeerConnections()
	}},
	{name: "stop", description: "Member stops while new connections fail", inject: func(r *rig, m *cluster.Member) error {
		for _, machine := range r.machines {
			if err := machine.RejectNewPeers(); err != nil {
				return err
			}
		}
		return m.Process().Signal(syscall.SIGTERM)
	}},
}

// rig is the cluster of one run. machines and disks are in the order of the members.
type rig struct {
	*cluster.Cluster
	machines []*cluster.Machine
	disks    []*cluster.Disk
}

// run starts a cluster, lets one member fail, and returns what the other members' clients saw.
func (o failureOptions) run(ctx context.Context, c cell, binary string, sharded bool) (_ *outages, err error) {
	dir, err := os.MkdirTemp(o.cluster.Dir, fmt.Sprintf("%s-%d-%s-%s-", filepath.Base(binary), c.members, c.failure.name, c.target))
	if err != nil {
		return nil, err
	}
	if o.cluster.Dir == "" {
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	}
	opts := cluster.Options{Binary: binary, Members: c.members, Dir: dir}
	if sharded {
		opts.Args = slices.Concat(splitAt(probePrefixes[1]), o.cluster.Args)
	}
	r := &rig{}
	if r.Cluster, err = cluster.New(opts); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	setup, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	if err := r.start(setup, c.failure.disks); err != nil {
		return nil, err
	}
	var roles map[string]*cluster.Member
	if err := probe.Until(setup, 2*probeInterval, func(context.Context) (err error) {
		roles, err = r.assignRoles(setup, o.kvctl, sharded)
		return err
	}); err != nil {
		return nil, err
	}
	victim := roles[c.target]
	p, err := startProbes(ctx, r.Cluster, slices.DeleteFunc(slices.Clone(r.Members), func(m *cluster.Member) bool { return m == victim }))
	defer p.stop()
	if err != nil {
		return nil, err
	}
	timeutil.Sleep(ctx, probeWarmUp)
	if err := probe.Until(setup, probeInterval, p.working); err != nil {
		return nil, fmt.Errorf("before the failure: %w", err)
	}
	if leader, err := r.leader(setup); err != nil || leader != roles[targetLeader] {
		return nil, errors.Join(errors.New("the leader changed before the failure; is the machine overloaded?"), err)
	}
	logf("%v: %s fails", c, victim.Name)
	began := time.Now()
	if err := c.failure.inject(r, victim); err != nil {
		return nil, err
	}
	timeutil.Sleep(ctx, o.window)
	result := p.result(began, time.Now())
	for _, m := range r.Members {
		if m != victim && !m.Running() {
			return nil, errors.Join(ctx.Err(), fmt.Errorf("the healthy member %s has exited:\n%s", m.Name, m.LogTail(4<<10)))
		}
	}
	return result, ctx.Err()
}

func (r *rig) start(ctx context.Context, disks bool) (err error) {
	if r.machines, err = r.UseMachines(); err != nil {
		return err
	}
	for i := 0; disks && i < len(r.Members); i++ {
		disk, err := cluster.NewDisk(r.Members[i].Dir)
		if err != nil {
			return err
		}
		r.disks, r.Members[i].DataDir = append(r.disks, disk), filepath.Join(disk.Mount, "data")
	}
	return r.StartAll(ctx)
}

func (r *rig) close() (err error) {
	for _, disk := range r.disks {
		err = errors.Join(err, disk.Thaw()) // a member cannot exit while its disk is frozen
	}
	err = errors.Join(err, r.Close())
	for _, disk := range r.disks {
		err = errors.Join(err, disk.Close())
	}
	for _, machine := range r.machines {
		err = errors.Join(err, machine.Close())
	}
	return err
}

func (r *rig) leader(ctx context.Context) (*cluster.Member, error) {
	cli, err := r.Client()
	if err != nil {
		return nil, err
	}
	defer cli.Close()
	for _, m := range r.Members {
		status, err := cli.Status(ctx, m.ClientURL)
		if err != nil {
			return nil, err
		}
		if status.Leader == status.Header.MemberId {
			return m, nil
		}
	}
	return nil, errors.New("no member is the leader")
}

// assignRoles returns the member for each target. In kvd, it first makes the owner own the second
// shard. The follower is a voter that owns nothing. It fails if the cluster has not settled yet.
func (r *rig) assignRoles(ctx context.Context, kvctl string, sharded bool) (map[string]*cluster.Member, error) {
	leader, err := r.leader(ctx)
	if err != nil {
		return nil, err
	}
	others := slices.DeleteFunc(slices.Clone(r.Members), func(m *cluster.Member) bool { return m == leader })
	if !sharded {
		return map[string]*cluster.Member{targetLeader: leader, targetOwner: leader, targetFollower: others[0]}, nil
	}
	if _, err := r.Kvctl(ctx, kvctl, "status"); err != nil {
		return nil, err
	}
	shards, err := r.Shards(ctx, kvctl)
	if err != nil {
		return nil, err
	}
	if len(shards) != len(probePrefixes) || slices.ContainsFunc(shards, func(s cluster.Shard) bool { return !s.Whole(len(s.Voters())) }) {
		return nil, errors.New("the shards are still changing")
	}
	others = slices.DeleteFunc(others, func(m *cluster.Member) bool {
		return !slices.Contains(shards[1].Voters(), m.Name)
	})
	if len(others) < 2 {
		return nil, errors.New("the second shard has too few voters")
	}
	owner, follower := others[0], others[1]
	if follower.Name == shards[0].Owner.Name {
		owner, follower = follower, owner
	}
	if _, err := r.Kvctl(ctx, kvctl, "shard", "transfer", fmt.Sprint(shards[1].ID), owner.Name); err != nil {
		return nil, err
	}
	return map[string]*cluster.Member{targetLeader: leader, targetOwner: owner, targetFollower: follower}, nil
}
