package groups

import (
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/proto/peerframe"
)

// A frame is wrapped in a peerframe.TunnelEnvelope, which starts with the member IDs of the sender
// and the receiver. A gRPC call has the receiver's ID as a prefix of the service name, so a host
// that does not know the receiver finds no such service. The ID is not sent as metadata, because
// such a host would ignore it and pass the call to the host cluster.
//
// Guarantees:
//
//   - A message reaches only the tenant member that it was sent to, not even a later member of the
//     same tenant on the same host.
//   - As in the mesh, no frame is lost silently. If the receiver is not running, the frame is
//     returned, provided that the sender's host is reachable. The sender then knows that the frame
//     was not processed. When a tenant member stops, the tenant's other members are told that the
//     connection is down. They then know that frames that it had already accepted may be lost. In
//     both cases the member counts as down until it sends again or the connection to its host
//     breaks.
//   - Each returned frame is followed by a report that the connection is down, which the receiving
//     host ignores. The previous release sends and expects that report.
//   - After Close returns, the tenant member receives no frames and none of its calls are served.

const (
	// headerBytes is the size of the tunnel header: the frame kind and the member IDs of sender and
	// receiver. The tenant member's own frame follows it. A header without a frame is a notice that
	// the sender is not running.
	headerBytes = 1 + 8 + 8
	// noReceiver is a special receiver ID in the tunnel header. It marks a message that returns an
	// undeliverable frame to its sender. After the header, such a message has the original sender's
	// ID and the first bytes of the frame. No tenant member has this ID.
	noReceiver = 0
	// returnedBytes is how much of a frame is returned, enough to identify the request.
	returnedBytes = 512
	// dialTimeout limits the wait for an outgoing connection to another host, when an undeliverable
	// frame must be returned to that host.
	dialTimeout = time.Second
)

// TunnelReceiver holds a tenant member's callbacks for incoming frames and connection events. The
// tunnel calls them in the same way as the mesh calls its own callbacks.
type TunnelReceiver struct {
	Frame          func(from uint64, frame []byte)
	Down, Accepted func(member uint64, ch peer.Channel)
	// Returned is called with the start of a frame that could not be delivered to member.
	Returned func(member uint64, head []byte)
}

// Tunnels holds all tunnels of a host.
type Tunnels struct {
	mesh *peer.Mesh
	// missed is called when a frame arrives for a tenant member that is not running on this host.
	missed func(member uint64)
	// open maps the ID of each listening tenant member to its *Tunnel.
	open sync.Map
	// opening is held by Listen, and while a host tells a peer that a tenant member is not running.
	// An outdated "not running" notice therefore cannot arrive after that member's first frame.
	opening sync.Mutex
}

// NewTunnels returns an empty Tunnels. The caller must pass the mesh's tunnel frames to
// Tunnels.Receive, and gRPC calls for unknown services to Tunnels.Serve. The function missed is
// called when a frame arrives for a tenant member that is not running on this host. It must not
// block.
func NewTunnels(mesh *peer.Mesh, missed func(member uint64)) *Tunnels {
	s := &Tunnels{mesh: mesh, missed: missed}
	mesh.NotifyDown(func(host uint64, ch peer.Channel) {
		s.each(host, func(t *Tunnel, member uint64) {
			t.forgetAbsence(member) // the frame that showed the member to be back may have been lost
			t.to.Down(member, ch)
		})
	})
	mesh.NotifyAccepted(func(host uint64, ch peer.Channel) {
		s.each(host, func(t *Tunnel, member uint64) { t.to.Accepted(member, ch) })
	})
	return s
}

// each calls use for every tunnel whose tenant has a member on host, with that member's ID.
func (s *Tunnels) each(host uint64, use func(t *Tunnel, member uint64)) {
	for self := range s.open.Range {
		s.with(self.(uint64), func(t *Tunnel) {
			if member, tenantMember := clusterstate.TenantMemberOn(t.record(), host); tenantMember != nil {
				use(t, member)
			}
		})
	}
}

// with passes a tenant member's tunnel to the function use. The tunnel cannot be closed while use
// runs. with returns false if the member has no open tunnel.
func (s *Tunnels) with(member uint64, use func(*Tunnel)) bool {
	found, ok := s.open.Load(member)
	if !ok {
		return false
	}
	t := found.(*Tunnel)
	if !t.inUse.TryRLock() {
		return false
	}
	defer t.inUse.RUnlock()
	use(t)
	return true
}

// Receive handles a frame of kind peerframe.TunnelEnvelope.
func (s *Tunnels) Receive(host uint64, frame []byte) {
	if len(frame) < headerBytes {
		return
	}
	from, to, inner := binary.BigEndian.Uint64(frame[1:]), binary.BigEndian.Uint64(frame[9:]), frame[headerBytes:]
	if to == noReceiver && len(inner) >= 8 {
		s.with(binary.BigEndian.Uint64(inner), func(t *Tunnel) { t.handleReturned(host, from, inner[8:]) })
		return
	}
	taken := false
	take := func(t *Tunnel) { taken = t.receive(host, from, inner) }
	s.with(to, take)
	if taken || len(inner) == 0 {
		return
	}
	s.awaitOutgoingConn(host)
	s.opening.Lock()
	defer s.opening.Unlock()
	s.with(to, take)
	if !taken {
		s.missed(to)
		back := append(binary.BigEndian.AppendUint64(nil, from), inner[:min(len(inner), returnedBytes)]...)
		_ = s.mesh.Send(host, peer.ChannelRequest, wrap(to, noReceiver, back)) // on failure, the "not running" notice suffices
		s.sendNotRunning(host, to, from)
	}
}

// awaitOutgoingConn waits up to dialTimeout for the outgoing connection to host. Each direction has
// its own connection, and right after a start only the incoming one may exist.
//
// The wait also delays the frames that arrive from that host meanwhile. That is acceptable: they
// stay in order, and no response to them could be sent without the outgoing connection.
func (s *Tunnels) awaitOutgoingConn(host uint64) {
	ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
	defer cancel()
	_ = s.mesh.WaitConnected(ctx, host, peer.ChannelRequest) // on failure, the sender times out
}

func (s *Tunnels) sendNotRunning(host, from, to uint64) {
	// Ignore the error: the other host detects a broken connection on its own.
	_ = s.mesh.Send(host, peer.ChannelRequest, wrap(from, to, nil))
}

func wrap(from, to uint64, frame []byte) []byte {
	return appendEnvelope(nil, from, to, frame)
}

func appendEnvelope(b []byte, from, to uint64, frame []byte) []byte {
	b = append(slices.Grow(b, headerBytes+len(frame)), peerframe.TunnelEnvelope)
	return append(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, from), to), frame...)
}

// envelopes holds buffers of up to maxKeptEnvelope bytes for Tunnel.Send. A buffer can be reused at
// once, because the mesh copies the frame.
var envelopes = sync.Pool{New: func() any { return new([]byte) }}

const maxKeptEnvelope = 2 << 20

// Tunnel gives one tenant member the same interface as the peer mesh. The member IDs in its methods
// are those of the tenant, not those of the hosts.
type Tunnel struct {
	set    *Tunnels
	self   uint64
	record func() *kvdpb.Tenant
	to     TunnelReceiver
	// methods maps full gRPC method names to their handlers.
	methods map[string]func(grpc.ServerStream) error
	// conns maps members to their *grpc.ClientConn.
	conns sync.Map
	// absent is the set of tenant members that were reported as not running. returned is the set of
	// tenant members for which a frame has come back as undeliverable. The other host sends a "not
	// running" notice after each such frame, and that notice removes the member from the returned
	// set.
	absent, returned sync.Map

	ctx    context.Context
	cancel context.CancelFunc
	// inUse is read-locked while a frame or call is delivered to the tenant member. Close takes the
	// write lock and never releases it.
	inUse sync.RWMutex
}

// New returns the tunnel of tenant member self. The tunnel can send immediately, and receives after
// Listen. record returns the tenant's newest record.
func (s *Tunnels) New(self uint64, record func() *kvdpb.Tenant) *Tunnel {
	t := &Tunnel{set: s, self: self, record: record, methods: map[string]func(grpc.ServerStream) error{}}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// Listen starts delivering frames and gRPC calls to the tenant member. Register the member's
// services first.
func (t *Tunnel) Listen(to TunnelReceiver) {
	t.set.opening.Lock()
	defer t.set.opening.Unlock()
	t.to = to
	t.set.open.Store(t.self, t)
}

// receive delivers a frame to the tenant member. It returns false if, according to the tenant's
// record, the sender does not run on host.
func (t *Tunnel) receive(host, from uint64, frame []byte) bool {
	if clusterstate.TenantMemberOf(t.record(), from).GetHost() != host {
		return false
	}
	if len(frame) == 0 {
		t.absent.Store(from, true)
		if _, explained := t.returned.LoadAndDelete(from); !explained {
			t.to.Down(from, peer.ChannelRequest)
		}
		return true
	}
	if _, was := t.absent.Load(from); was {
		t.forgetAbsence(from)
	}
	t.to.Frame(from, frame)
	return true
}

func (t *Tunnel) forgetAbsence(member uint64) {
	t.absent.Delete(member)
	t.returned.Delete(member)
}

// handleReturned handles the start of a frame that was returned as undeliverable.
func (t *Tunnel) handleReturned(host, member uint64, head []byte) {
	if clusterstate.TenantMemberOf(t.record(), member).GetHost() == host {
		t.absent.Store(member, true)
		t.returned.Store(member, true)
		t.to.Returned(member, head)
	}
}

// host returns the ID of the host that runs member.
func (t *Tunnel) host(member uint64) (uint64, error) {
	tenantMember := clusterstate.TenantMemberOf(t.record(), member)
	if tenantMember == nil || tenantMember.State == kvdpb.Seat_GONE {
		return 0, peer.ErrNotConnected
	}
	return tenantMember.Host, nil
}

// Send is like peer.Mesh.Send, for a member of the tenant.
func (t *Tunnel) Send(to uint64, ch peer.Channel, frame []byte) error {
	host, err := t.host(to)
	if err != nil {
		return err
	}
	b := envelopes.Get().(*[]byte)
	if *b = appendEnvelope((*b)[:0], t.self, to, frame); cap(*b) <= maxKeptEnvelope {
		defer envelopes.Put(b)
	}
	return t.set.mesh.Send(host, ch, *b)
}

// WaitConnected waits until the mesh is connected to the member's host.
func (t *Tunnel) WaitConnected(ctx context.Context, to uint64, ch peer.Channel) error {
	host, err := t.host(to)
	if err != nil {
		return err
	}
	return t.set.mesh.WaitConnected(ctx, host, ch)
}

// Connected is like peer.Mesh.Connected, but also fails if tenant member `to` is known not to be
// running.
func (t *Tunnel) Connected(to uint64, ch peer.Channel) (since time.Time, err error) {
	host, err := t.host(to)
	if _, absent := t.absent.Load(to); absent || err != nil {
		return since, peer.ErrNotConnected
	}
	return t.set.mesh.Connected(host, ch)
}

// Alive reports whether a tenant member's host is connected and the member is not known to be down.
func (t *Tunnel) Alive(member uint64) bool {
	host, err := t.host(member)
	_, absent := t.absent.Load(member)
	return err == nil && !absent && t.set.mesh.Alive(host)
}

// Peers returns the connection state and round-trip time of the tenant's other members. It omits
// the hosts' traffic counters.
func (t *Tunnel) Peers() (all []peer.Status) {
	hosts := t.set.mesh.Peers()
	for member, tenantMember := range clusterstate.TenantMembers(t.record()) {
		if i := slices.IndexFunc(hosts, func(p peer.Status) bool { return p.Member == tenantMember.Host }); i >= 0 {
			h := &hosts[i]
			all = append(all, peer.Status{Member: member, Connected: t.Alive(member), Since: h.Since, RTT: h.RTT, Incoming: h.Incoming})
		}
	}
	return all
}

// Close closes the tunnel and notifies the tenant's other members. The mesh stays open.
func (t *Tunnel) Close() {
	t.set.open.CompareAndDelete(t.self, t)
	t.cancel()
	t.inUse.Lock()
	for _, conn := range t.conns.Range {
		_ = conn.(*grpc.ClientConn).Close() // fails only if it is already closed
	}
	for member, tenantMember := range clusterstate.TenantMembers(t.record()) {
		if member != t.self {
			t.set.sendNotRunning(tenantMember.Host, t.self, member)
		}
	}
}
