package tunnel

import (
	"context"
	"encoding/binary"
	"sync"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/multiraft/peer"
)

// Frame is the first byte of a tunnel's frames on the request channel. The number follows, and then
// the cluster's own frame, or nothing to say that the cluster does not run at the sender.
const Frame = 0xf2

const headerBytes = 1 + 4

// Receiver is the cluster at a tunnel's end. Its functions are called as those of a mesh are.
type Receiver struct {
	Frame          func(from uint64, frame []byte)
	Down, Accepted func(member uint64, ch peer.Channel)
}

// Set is all tunnels of a host.
type Set struct {
	mesh *peer.Mesh
	// open maps numbers to the *Tunnel that listen.
	open sync.Map
}

// NewSet makes a set without tunnels. The mesh has to hand it frames (Receive) and calls (Serve).
func NewSet(mesh *peer.Mesh) *Set {
	s := &Set{mesh: mesh}
	mesh.NotifyDown(func(member uint64, ch peer.Channel) { s.each(func(t *Tunnel) { t.to.Down(member, ch) }) })
	mesh.NotifyAccepted(func(member uint64, ch peer.Channel) { s.each(func(t *Tunnel) { t.to.Accepted(member, ch) }) })
	return s
}

func (s *Set) each(use func(*Tunnel)) {
	for number := range s.open.Range {
		s.with(number.(uint32), use)
	}
}

// with keeps a tunnel from being closed while it is used, and tells whether there is one.
func (s *Set) with(number uint32, use func(*Tunnel)) bool {
	found, ok := s.open.Load(number)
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

// Receive takes a frame of kind Frame.
func (s *Set) Receive(from uint64, frame []byte) {
	if len(frame) < headerBytes {
		return
	}
	number, inner := binary.BigEndian.Uint32(frame[1:]), frame[headerBytes:]
	if len(inner) == 0 {
		s.with(number, func(t *Tunnel) { t.to.Down(from, peer.ChannelRequest) })
	} else if !s.with(number, func(t *Tunnel) { t.to.Frame(from, inner) }) {
		s.absent(from, number)
	}
}

func (s *Set) absent(to uint64, number uint32) {
	// If the connection is gone, the other side knows.
	_ = s.mesh.Send(to, peer.ChannelRequest, wrap(number, nil))
}

func wrap(number uint32, frame []byte) []byte {
	whole := append(make([]byte, 0, headerBytes+len(frame)), Frame)
	return append(binary.BigEndian.AppendUint32(whole, number), frame...)
}

// Tunnel is the mesh as one cluster sees it.
type Tunnel struct {
	*peer.Mesh
	set    *Set
	number uint32
	to     Receiver
	// methods are what it serves, by their full names.
	methods map[string]func(grpc.ServerStream) error
	// conns maps members to their *grpc.ClientConn.
	conns sync.Map

	ctx    context.Context
	cancel context.CancelFunc
	// inUse is held for reading by whoever hands the cluster something, and for good by Close.
	inUse sync.RWMutex
}

// New makes the tunnel of a cluster. It can send at once, and receives from Listen on.
func (s *Set) New(number uint32) *Tunnel {
	t := &Tunnel{Mesh: s.mesh, set: s, number: number, methods: map[string]func(grpc.ServerStream) error{}}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// Listen hands the cluster what comes for it. Its services have to be registered.
func (t *Tunnel) Listen(to Receiver) {
	t.to = to
	t.set.open.Store(t.number, t)
}

// Send is the mesh's.
func (t *Tunnel) Send(to uint64, ch peer.Channel, frame []byte) error {
	return t.Mesh.Send(to, ch, wrap(t.number, frame))
}

// Close ends the tunnel, and leaves the mesh alone.
func (t *Tunnel) Close() {
	t.set.open.CompareAndDelete(t.number, t)
	t.cancel()
	t.inUse.Lock()
	for _, conn := range t.conns.Range {
		_ = conn.(*grpc.ClientConn).Close() // which fails only the second time
	}
	for _, p := range t.Peers() {
		t.set.absent(p.Member, t.number)
	}
}
