package tunnel

import (
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/peerframe"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// headerBytes covers the frame kind and the member IDs of sender and receiver. The seat's own
	// frame follows. A header alone reports that the sender is not running.
	headerBytes = 1 + 8 + 8
	// noReceiver marks a returned frame. The original sender and the start of its frame follow the
	// header. A host of an older release finds no seat with this ID.
	noReceiver = 0
	// returnedBytes is how much of a frame is returned, enough to identify the request.
	returnedBytes = 512
	// dialTimeout limits the wait for the connection on which a frame is returned.
	dialTimeout = time.Second
)

// Receiver is the seat at a tunnel's end. Its functions are called as those of a mesh are.
type Receiver struct {
	Frame          func(from uint64, frame []byte)
	Down, Accepted func(member uint64, ch peer.Channel)
	// Returned gets the beginning of a frame that was sent to a member and shown to nobody.
	Returned func(member uint64, head []byte)
}

// Set is all tunnels of a host.
type Set struct {
	mesh *peer.Mesh
	// missed is told of seats that were sent something and do not run here.
	missed func(member uint64)
	// open maps member ids to the *Tunnel that listen.
	open sync.Map
	// opening is held to begin to listen, and to say that nobody does: that must not overtake the
	// seat's first frame.
	opening sync.Mutex
}

// NewSet makes a set without tunnels. The mesh has to hand it frames (Receive) and calls (Serve).
// missed must not block.
func NewSet(mesh *peer.Mesh, missed func(member uint64)) *Set {
	s := &Set{mesh: mesh, missed: missed}
	mesh.NotifyDown(func(host uint64, ch peer.Channel) {
		s.each(host, func(t *Tunnel, member uint64) {
			t.forgetAbsence(member) // that it is back may have been lost
			t.to.Down(member, ch)
		})
	})
	mesh.NotifyAccepted(func(host uint64, ch peer.Channel) {
		s.each(host, func(t *Tunnel, member uint64) { t.to.Accepted(member, ch) })
	})
	return s
}

// each calls use for the tunnels that lead to a host, with the member that is there.
func (s *Set) each(host uint64, use func(t *Tunnel, member uint64)) {
	for self := range s.open.Range {
		s.with(self.(uint64), func(t *Tunnel) {
			if member, seat := clusterstate.SeatOn(t.record(), host); seat != nil {
				use(t, member)
			}
		})
	}
}

// with keeps a tunnel from being closed while it is used, and tells whether there is one.
func (s *Set) with(member uint64, use func(*Tunnel)) bool {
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

// Receive takes a frame of kind peerframe.TunnelEnvelope.
func (s *Set) Receive(host uint64, frame []byte) {
	if len(frame) < headerBytes {
		return
	}
	from, to, inner := binary.BigEndian.Uint64(frame[1:]), binary.BigEndian.Uint64(frame[9:]), frame[headerBytes:]
	if to == noReceiver && len(inner) >= 8 {
		s.with(binary.BigEndian.Uint64(inner), func(t *Tunnel) { t.takeBack(host, from, inner[8:]) })
		return
	}
	taken := false
	take := func(t *Tunnel) { taken = t.receive(host, from, inner) }
	if s.with(to, take); taken || len(inner) == 0 {
		return
	}
	s.awaitWayBack(host)
	s.opening.Lock()
	defer s.opening.Unlock()
	if s.with(to, take); !taken {
		s.missed(to)
		back := append(binary.BigEndian.AppendUint64(nil, from), inner[:min(len(inner), returnedBytes)]...)
		_ = s.mesh.Send(host, peer.ChannelRequest, wrap(to, noReceiver, back)) // the next one says enough
		s.tellAbsent(host, to, from)
	}
}

// awaitWayBack returns when a host can be sent to. Each direction has its own connection, and right
// after a start only the other one may stand. The frames behind wait meanwhile and keep their
// order: none of them could be answered either.
func (s *Set) awaitWayBack(host uint64) {
	ctx, cancel := context.WithTimeout(context.Background(), dialTimeout)
	defer cancel()
	_ = s.mesh.WaitConnected(ctx, host, peer.ChannelRequest) // without it the sender's deadline ends its wait
}

func (s *Set) tellAbsent(host, from, to uint64) {
	// If the connection is gone, the other side knows.
	_ = s.mesh.Send(host, peer.ChannelRequest, wrap(from, to, nil))
}

func wrap(from, to uint64, frame []byte) []byte {
	whole := append(make([]byte, 0, headerBytes+len(frame)), peerframe.TunnelEnvelope)
	return append(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(whole, from), to), frame...)
}

// Tunnel is the mesh as one seat sees it: members are those of its tenant.
type Tunnel struct {
	set    *Set
	self   uint64
	record func() *kvdpb.Tenant
	to     Receiver
	// methods are what it serves, by their full names.
	methods map[string]func(grpc.ServerStream) error
	// conns maps members to their *grpc.ClientConn.
	conns sync.Map
	// absent has the members that were said not to run; returned those of which a frame has come
	// back, until the word of their absence that follows it.
	absent, returned sync.Map

	ctx    context.Context
	cancel context.CancelFunc
	// inUse is held for reading by whoever hands the seat something, and for good by Close.
	inUse sync.RWMutex
}

// New makes the tunnel of a seat. It can send at once, and receives from Listen on. record is the
// newest of its tenant.
func (s *Set) New(self uint64, record func() *kvdpb.Tenant) *Tunnel {
	t := &Tunnel{set: s, self: self, record: record, methods: map[string]func(grpc.ServerStream) error{}}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// Listen hands the seat what comes for it. Its services have to be registered.
func (t *Tunnel) Listen(to Receiver) {
	t.set.opening.Lock()
	defer t.set.opening.Unlock()
	t.to = to
	t.set.open.Store(t.self, t)
}

// receive returns false for a sender that is not known to be on its host.
func (t *Tunnel) receive(host, from uint64, frame []byte) bool {
	if clusterstate.SeatOf(t.record(), from).GetHost() != host {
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

// takeBack takes the beginning of a frame that no seat was shown.
func (t *Tunnel) takeBack(host, member uint64, head []byte) {
	if clusterstate.SeatOf(t.record(), member).GetHost() == host {
		t.absent.Store(member, true)
		t.returned.Store(member, true)
		t.to.Returned(member, head)
	}
}

// host is where a member is.
func (t *Tunnel) host(member uint64) (uint64, error) {
	seat := clusterstate.SeatOf(t.record(), member)
	if seat == nil || seat.State == kvdpb.Seat_GONE {
		return 0, peer.ErrNotConnected
	}
	return seat.Host, nil
}

// Send is the mesh's.
func (t *Tunnel) Send(to uint64, ch peer.Channel, frame []byte) error {
	host, err := t.host(to)
	if err != nil {
		return err
	}
	return t.set.mesh.Send(host, ch, wrap(t.self, to, frame))
}

// WaitConnected is the mesh's.
func (t *Tunnel) WaitConnected(ctx context.Context, to uint64, ch peer.Channel) error {
	host, err := t.host(to)
	if err != nil {
		return err
	}
	return t.set.mesh.WaitConnected(ctx, host, ch)
}

// Connected is the mesh's, but for a seat that does not run.
func (t *Tunnel) Connected(to uint64, ch peer.Channel) (since time.Time, err error) {
	host, err := t.host(to)
	if _, absent := t.absent.Load(to); absent || err != nil {
		return since, peer.ErrNotConnected
	}
	return t.set.mesh.Connected(host, ch)
}

// Alive is the same.
func (t *Tunnel) Alive(member uint64) bool {
	host, err := t.host(member)
	_, absent := t.absent.Load(member)
	return err == nil && !absent && t.set.mesh.Alive(host)
}

// Peers tells whether the other seats are connected, and how far away; not what their hosts send.
func (t *Tunnel) Peers() (all []peer.Status) {
	hosts := t.set.mesh.Peers()
	for member, seat := range clusterstate.Seats(t.record()) {
		if i := slices.IndexFunc(hosts, func(p peer.Status) bool { return p.Member == seat.Host }); i >= 0 {
			h := &hosts[i]
			all = append(all, peer.Status{Member: member, Connected: t.Alive(member), Since: h.Since, RTT: h.RTT, Incoming: h.Incoming})
		}
	}
	return all
}

// Close ends the tunnel, and leaves the mesh alone.
func (t *Tunnel) Close() {
	t.set.open.CompareAndDelete(t.self, t)
	t.cancel()
	t.inUse.Lock()
	for _, conn := range t.conns.Range {
		_ = conn.(*grpc.ClientConn).Close() // which fails only the second time
	}
	for member, seat := range clusterstate.Seats(t.record()) {
		if member != t.self {
			t.set.tellAbsent(seat.Host, t.self, member)
		}
	}
}
