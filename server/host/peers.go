package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/proto/peerframe"
	"github.com/kvd-io/kvd/version"
)

// maxFullMesh is the size up to which a cluster keeps all connections ready between all members,
// because any member may have to call any shard's owner. In a larger cluster, only members that
// share a Raft group do that (package multiraft).
const maxFullMesh = 16

// openMesh opens the peer port, but accepts no connections yet.
func (h *Host) openMesh(context.Context) error {
	opened, err := h.Config.ListenPeers()
	if err != nil {
		return err
	}
	ports := make([]net.Listener, len(opened))
	for i, l := range opened {
		ports[i] = l.Listener
	}
	clientTLS, err := h.Config.PeerClientTLS()
	relayedTLS, relayedErr := h.Config.PeerServerTLS()
	if err = errors.Join(err, relayedErr); err == nil {
		h.Mesh, err = peer.New(peer.Config{
			ClusterID: h.Identity.Cluster, MemberID: h.Identity.Member, Incarnation: h.Identity.Incarnation,
			Listeners: ports, Admit: h.Descriptors.Peer, ClientTLS: clientTLS, RelayedTLS: relayedTLS,
			Addresses: h.Roster.peerURLs, Reachable: h.Roster.OwnURLs, Allowed: h.Roster.allowed, OnUnknown: h.Roster.noteCaller,
			Members: h.Roster.certificateHolders(), Began: h.Roster.hasServed, Level: h.Roster.level,
			Origin: h.origin, ForcedFrom: h.forcedFrom, Late: h.late,
			Open: []string{placement.DescribeMethod, kvdpb.Membership_Join_FullMethodName},
			Runs: h.Runs, Lineage: h.Roster.lineage, OnOutlived: h.Fail, OnRemoved: h.residents.hostRemoved,
			Unknown:   func(_ any, call grpc.ServerStream) error { return h.tunnels.Serve(call) },
			Heartbeat: h.Config.HeartbeatInterval, Logger: h.Log.Named("peer"),
		})
	}
	if err != nil {
		for _, l := range ports {
			err = errors.Join(err, l.Close())
		}
		return fmt.Errorf("open peer port: %w", err)
	}
	h.OnClose(h.Mesh.Close)
	return nil
}

// origin implements peer.Config.Origin.
func (h *Host) origin() (uint64, version.Level) {
	stamp := h.Dir.Identity()
	return uint64(stamp.Incarnation), stamp.Level
}

// forcedFrom implements peer.Config.ForcedFrom.
func (h *Host) forcedFrom(incarnation uint64) bool {
	return slices.Contains(h.Dir.Identity().ForcedFrom, datadir.ID(incarnation))
}

// late implements peer.Config.Late. The list is obsolete above version.Oldest, because all members
// have recorded every higher level.
func (h *Host) late(member uint64) bool {
	return h.Roster.level() == version.Oldest && slices.Contains(h.Dir.Identity().LateMembers, datadir.ID(member))
}

// Listen accepts peer connections. It passes the tenants' frames and calls to tunnels, and all
// other frames to the host cluster. All gRPC services must be registered before.
func (h *Host) Listen(hostCluster groups.TunnelReceiver, tunnels *groups.Tunnels) error {
	h.tunnels = tunnels
	h.Mesh.Handle(peer.ChannelRequest, func(from uint64, frame []byte) {
		if peerframe.HandlerOf(frame) == peerframe.Tunnel {
			tunnels.Receive(from, frame)
		} else {
			hostCluster.Frame(from, frame)
		}
	})
	// Raft has been dialing peers since its first replica started, so connections may already have
	// been lost before these callbacks are registered. Missing those events is harmless, because no
	// request was waiting on such a connection.
	h.Mesh.NotifyDown(hostCluster.Down)
	h.Mesh.NotifyAccepted(hostCluster.Accepted)
	h.Mesh.NotifyAccepted(func(member uint64, _ peer.Channel) {
		if h.Roster.peerCount() < maxFullMesh {
			h.Mesh.Keep(member)
		}
	})
	if err := h.Mesh.Start(); err != nil {
		return fmt.Errorf("start peer port: %w", err)
	}
	h.Disks.reserveBallast()
	return nil
}
