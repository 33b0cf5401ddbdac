package peer

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"iter"
	"net"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/lineage"
	"github.com/kvd-io/kvd/version"
)

// Channel separates kinds of frames between two members. Each channel has its own TCP connections.
type Channel uint8

const (
	// ChannelRaft carries raft messages.
	ChannelRaft Channel = iota
	// ChannelRequest carries requests, responses and all other small, latency-sensitive messages.
	ChannelRequest

	numChannels

	// channelProbe marks a handshake that only checks whether the process would be accepted as a
	// member (see Probe).
	channelProbe Channel = 0xff
	// channelRelay and channelRelayed are the two legs of a relayed connection. The dialing member
	// connects to the relay on channelRelay. The relay connects to the target on channelRelayed.
	// See relay.go.
	channelRelay   Channel = 0xfe
	channelRelayed Channel = 0xfd
)

func (c Channel) String() string {
	switch c {
	case ChannelRaft:
		return "raft"
	case ChannelRequest:
		return "request"
	}
	return fmt.Sprintf("channel-%d", uint8(c))
}

const (
	// MaxFrame is the largest payload of one frame in bytes.
	MaxFrame = 80 << 20

	defaultHeartbeat = 100 * time.Millisecond
	defaultDeadAfter = 3 * time.Second
	handshakeTimeout = 5 * time.Second
	// maxPendingBytes limits the send queue of one connection. A single larger frame is accepted if
	// the queue is empty.
	maxPendingBytes  = 64 << 20
	maxPendingFrames = 1 << 17
	// maxUnidentified limits the accepted connections that have not identified themselves yet.
	maxUnidentified = 256
	// maxStrangerBytes limits the bytes received on a gRPC connection before a member's call is
	// admitted on it. Non-members only need to send small requests.
	maxStrangerBytes = 1 << 20
)

var (
	// ErrNotConnected means that the frame was not sent because there is no connection to the
	// member. The mesh is dialing it in the background.
	ErrNotConnected = errors.New("peer: member is not connected")
	// ErrBacklog means that the frame was not sent because the member's send queue is full.
	ErrBacklog = errors.New("peer: too much is queued for the member")
	// ErrFrameTooLarge means that a frame exceeds MaxFrame; it was not sent.
	ErrFrameTooLarge = errors.New("peer: frame is too large")
	// ErrClosed means that the mesh was closed.
	ErrClosed = errors.New("peer: mesh is closed")
	// ErrRemoved is returned by Config.Allowed for a removed member. The handshake reports the
	// removal to that member.
	ErrRemoved = errors.New("the member has been permanently removed from the cluster")
	// ErrSelf means that a frame was addressed to the member itself.
	ErrSelf = errors.New("peer: a member does not connect to itself")
)

// Config configures a Mesh. It must not be changed after New.
type Config struct {
	// ClusterID, MemberID and Incarnation identify the cluster, this member and this run of its
	// process. The IDs are never zero.
	ClusterID, MemberID, Incarnation uint64
	// Listeners are open TCP (or unix) listeners on the peer URLs. The mesh owns and closes them.
	Listeners []net.Listener
	// ServerTLS, if set, enables TLS on every listener. For mutual TLS it must require and verify
	// client certificates.
	ServerTLS *tls.Config
	// RelayedTLS is the server configuration for the end-to-end TLS of connections that arrive
	// through a relay. It defaults to ServerTLS. Set it if ServerTLS is nil because the listeners
	// do TLS themselves.
	RelayedTLS *tls.Config
	// ClientTLS is used to dial https and unixs URLs. If it has no server name, the certificate is
	// verified against the URL's host.
	ClientTLS *tls.Config
	// Addresses returns a member's current peer URLs, or none if they are unknown. It is called
	// before each dial.
	Addresses func(member uint64) []string
	// Reachable, if not nil, returns the peer URLs that this member announces in its handshakes.
	Reachable func() []string
	// Allowed decides whether a member may connect. The error's text is sent to the rejected
	// member. Nil allows all members.
	Allowed func(member uint64) error
	// OnUnknown is called when Allowed has rejected a member whose data directory belongs to this
	// incarnation of the cluster, with the peer URLs that the member has announced. It must not
	// block, and may be nil.
	OnUnknown func(member uint64, urls []string)
	// Members returns the cluster's members and their peer URLs. It is used to prevent a member
	// from impersonating another with its own certificate. Nil accepts any verified certificate.
	Members func() iter.Seq2[uint64, []string]
	// Began reports whether a member has already run in the cluster. If it has, a [Probe], the
	// check that a member makes before it bootstraps, is rejected for that member. If Began is nil,
	// no member counts as having run.
	Began func(member uint64) bool
	// Level returns the cluster compatibility level known to this member. Peers that do not support
	// both that level and version.Oldest are rejected. Nil means level 0.
	Level func() version.Level
	// Origin returns the cluster's incarnation ID and compatibility level, as recorded in the data
	// directory. Peers of another incarnation are rejected. It may be nil.
	Origin func() (incarnation uint64, level version.Level)
	// ForcedFrom reports whether --force-new-cluster created this cluster from the given
	// incarnation. It may be nil.
	ForcedFrom func(incarnation uint64) bool
	// Late reports whether the cluster has risen from below level 7 without the given member. It
	// may be nil.
	Late func(member uint64) bool
	// Open lists the full names of the gRPC methods that non-members may call. A process can call
	// them before it has joined the cluster or knows the cluster ID.
	Open []string
	// Unknown handles members' calls to services that are not registered. If it is nil, such calls
	// are rejected.
	Unknown grpc.StreamHandler
	// Admit decides whether to accept another connection. Its argument is the number of incoming
	// and outgoing connections that are open with other members. If Admit is nil, all connections
	// are accepted.
	Admit func(open int) bool
	// OnRemoved is called when a peer reports that this member was removed. It must not block.
	OnRemoved func(by uint64)
	// Runs counts the process starts of each member, to detect outdated data directories. It may be
	// nil.
	Runs *Runs
	// Lineage is the table that detects rolled-back Raft logs. The Raft log store maintains it, and
	// each handshake compares it with the peer's table. If it is nil, only Runs detects outdated
	// data directories.
	Lineage *lineage.Table
	// OnOutlived is called when a peer reports that this process runs on an old image or a copy of
	// its data directory. The error wraps ErrOutlived. It must not block.
	OnOutlived func(error)
	// Heartbeat is the Raft heartbeat interval, 100 ms by default. It is also the minimum interval
	// between a connection's pings. However, the ping interval never exceeds 500 ms (see
	// pingEvery).
	Heartbeat time.Duration
	// DeadAfter is how long a connection may make no progress before it is closed. Zero means 3 s
	// or five heartbeats, whichever is longer.
	DeadAfter time.Duration
	Logger    *zap.Logger
}

func (c *Config) fill() error {
	var errs []error
	if c.ClusterID == 0 {
		errs = append(errs, errors.New("cluster id is zero"))
	}
	if c.MemberID == 0 {
		errs = append(errs, errors.New("member id is zero"))
	}
	if c.Addresses == nil {
		errs = append(errs, errors.New("no Addresses function"))
	}
	if c.Heartbeat < 0 || c.DeadAfter < 0 {
		errs = append(errs, errors.New("negative interval"))
	}
	c.Heartbeat = cmp.Or(c.Heartbeat, defaultHeartbeat)
	c.DeadAfter = cmp.Or(c.DeadAfter, max(defaultDeadAfter, 5*c.Heartbeat))
	if c.DeadAfter < 2*c.Heartbeat {
		errs = append(errs, fmt.Errorf("DeadAfter %v is below two heartbeats of %v", c.DeadAfter, c.Heartbeat))
	}
	if c.RelayedTLS == nil {
		c.RelayedTLS = c.ServerTLS
	}
	c.Logger = cmp.Or(c.Logger, zap.NewNop())
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("peer: configuration: %w", err)
	}
	return nil
}

// Status describes this member's connections with another one.
type Status struct {
	Member uint64
	// Connected reports whether this member can reach the peer: no outgoing connection has been
	// lost or failed to connect. A connection that is still on its first dial is ignored.
	Connected bool
	// Via is the member that relays an outgoing connection because the direct link is broken; 0 if
	// all are direct.
	Via uint64
	// Since is when Connected last changed, or zero if the peer was never connected.
	Since time.Time
	// RTT is a moving average of the ping round trip; zero before the first.
	RTT time.Duration
	// Incoming counts the channels on which the other member is connected to this one.
	Incoming int
	// ReachedAt is the URL that the peer dialed to reach this member. It is empty if the peer is
	// not connected or has sent no URL.
	ReachedAt string
	// Err is the reason why an outgoing connection is down, or nil while connected. It is a
	// *RefusedError if the peer rejected the connection.
	Err error
	// Sent and Received count the bytes of frames. Failures counts unsent frames, lost connections
	// and failed dials. None of them includes gRPC traffic.
	Sent, Received, Failures uint64
	// RTTs is a histogram of all ping round-trip times.
	RTTs timeutil.HistogramSnapshot
}
