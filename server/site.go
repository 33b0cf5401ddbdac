package server

import (
	"context"
	"fmt"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/server/descriptors"
	"github.com/kvd-io/kvd/server/internal/tunnel"
	"github.com/kvd-io/kvd/version"
)

// firstCluster is the number of the cluster that keeps the list of the hosts. Its stores lie in the
// data directory itself, those of others below clustersDir.
const (
	firstCluster = 0
	clustersDir  = "tenants"
)

// site is what a cluster has of the host that it is on.
type site struct {
	// dir is where its stores lie, and mark the level that this is marked with.
	dir  string
	mark levelMark

	engine      *mvcc.Engine
	raft        groups
	mesh        connections
	disks       *disks
	descriptors *descriptors.Budget
	tracing     stats.Handler
}

// levelMark says up to which level the data in a directory may be.
type levelMark interface {
	Raise(version.Level) error
	Level() version.Level
}

// connections are a cluster's with its other members: the host's mesh, or a tunnel through it.
type connections interface {
	router.Mesh
	Connected(to uint64, ch peer.Channel) (since time.Time, err error)
	Peers() []peer.Status
	Registrar() grpc.ServiceRegistrar
}

func (h *Host) site(number uint32) site {
	return site{
		dir: h.dir.Join(), mark: h.dir, engine: h.engine, raft: groups{h.raft, number}, mesh: h.mesh,
		disks: h.disks, descriptors: h.descriptors, tracing: h.tracing,
	}
}

// start starts a cluster under a number that it has on all hosts, and returns when it serves
// clients. Its members have the ids of their hosts. The caller takes it apart, also after an error.
func (h *Host) start(ctx context.Context, number uint32, c *Cluster) error {
	c.site = h.site(number)
	talk := h.talk
	if number != firstCluster {
		t := h.tunnels.New(number)
		c.dir, c.mesh = h.dir.Join(clustersDir, fmt.Sprint(number)), t
		talk = func(context.Context) error {
			t.Listen(tunnel.Receiver{Frame: c.receive, Down: c.peerDown, Accepted: c.router.PeerAccepted})
			c.onClose(t.Close)
			return nil
		}
	}
	if _, runs := h.clusters.LoadOrStore(number, c); runs {
		return fmt.Errorf("cluster %d runs on this host already", number)
	}
	c.onClose(func() { h.clusters.Delete(number) })
	if err := os.MkdirAll(c.dir, 0o700); err != nil {
		return err
	}
	for _, step := range []func(context.Context) error{
		c.openPlacement, c.openShards, c.openBackup, c.openMaintenance, c.openAPI, talk, c.run, c.becomeReady,
	} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// owner is the cluster that a raft group belongs to, with its own id of it; nil unless it takes
// part in raft here.
func (h *Host) owner(group uint64) (_ *Cluster, shard uint64) {
	number, shard := shardOf(group)
	if c, ok := h.clusters.Load(number); ok && c.(*Cluster).placed.Load() {
		return c.(*Cluster), shard
	}
	return nil, 0
}

// home has messages dropped that are for no cluster here.
func (h *Host) home(group, replica uint64) (member uint64, known bool) {
	if c, shard := h.owner(group); c != nil {
		return c.home(shard, replica)
	}
	return 0, true
}

func (h *Host) onLeader(e multiraft.LeaderEvent) {
	if c, shard := h.owner(e.Shard); c != nil {
		e.Shard = shard
		c.onLeader(e)
	}
}

func (h *Host) onReplica(e multiraft.ReplicaEvent) {
	if c, shard := h.owner(e.Shard); c != nil {
		e.Shard = shard
		c.onReplica(e)
	}
}
