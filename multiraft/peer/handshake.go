package peer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/kvd-io/kvd/version"
)

// A dialler opens with
//
//	magic[8] length[2] version[2] channel[1] flags[1] cluster[8] from[8] to[8] incarnation[8] level[2]
//	size[2] { length[1] url[length] } ... origin[10]
//
// and the acceptor answers with
//
//	magic[8] version[2] status[1] flags[1] member[8] incarnation[8] length[2] reason[length]
//
// All integers are big-endian. length counts the bytes after it, and extra bytes in a newer
// release's hello are ignored. level is the highest compatibility level that the process supports
// (package version). The first release neither sends nor reads it, so a missing level means 0. A
// successful reply carries the acceptor's level in the reason field.
//
// The URLs take size bytes in total. The first is the dialed URL, followed by as many of the
// dialer's own URLs as fit.
//
// origin holds the cluster's incarnation ID and the data directory's level (see origin.go). The
// hello of an unsupported release may end before the URLs or the origin. It must still be read, so
// that the reply can explain the rejection.
//
// version is the format version of the frames after the handshake. Members accept oldestVersion to
// protocolVersion. A new version needs a new compatibility level, and is sent only once the cluster
// has reached that level.
const (
	oldestVersion   = 1
	protocolVersion = 1

	magicLen = 8
	// helloBody is the minimum length, in bytes, of the body of a handshake request (hello).
	helloBody    = 36
	levelLen     = 2
	maxHelloBody = 512
	sizeLen      = 2
	maxURL       = 255
	replyHeader  = magicLen + 22
	maxReason    = 1024
)

var (
	helloMagic = [magicLen]byte{'K', 'V', 'D', 'm', 'e', 's', 'h', 0x01}
	replyMagic = [magicLen]byte{'K', 'V', 'D', 'm', 'e', 's', 'h', 0x02}
)

// flagLineage is the handshake flag that says that the sender has a table for detecting rolled-back
// Raft logs (see lineage.go).
const flagLineage uint8 = 1

// Refusal codes of a handshake.
const (
	statusOK uint8 = iota
	statusVersion
	statusCluster
	statusTarget
	statusNotAllowed
	statusNotReady
	statusProtocol
	statusRemoved
	statusBegan
	statusLevel
	statusOutlived
	statusLate
)

type hello struct {
	version     uint16
	channel     Channel
	flags       uint8
	cluster     uint64
	from, to    uint64
	incarnation uint64
	level       version.Level
	origin      origin
	// at is the URL that the sender has dialed. urls are the sender's own peer URLs.
	at   string
	urls []string
}

type reply struct {
	version     uint16
	status      uint8
	flags       uint8
	member      uint64
	incarnation uint64
	reason      string
}

// checkLevel rejects a member that has accepted the handshake, if its build is too old for this
// build or for a cluster at the given level.
func (r reply) checkLevel(cluster version.Level) error {
	if err := version.Check(cluster, readLevel([]byte(r.reason)), "member "+formatID(r.member)); err != nil {
		return &RefusedError{Member: r.member, Reason: err.Error(), status: statusLevel}
	}
	return nil
}

// RefusedError means that a member has rejected a connection.
type RefusedError struct {
	// Member is the member that replied. It differs from the dialed member if a peer URL is wrong.
	Member uint64
	// Reason is the message that the peer sent.
	Reason string

	status uint8
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("member %016x refused the connection: %s", e.Member, e.Reason)
}

// ClusterMismatch reports whether the other side belongs to another cluster.
func (e *RefusedError) ClusterMismatch() bool { return e.status == statusCluster }

// NotAllowed reports whether the peer does not recognize this process as a cluster member.
func (e *RefusedError) NotAllowed() bool { return e.status == statusNotAllowed }

// Removed reports whether the connection was rejected because this member was removed from the
// cluster.
func (e *RefusedError) Removed() bool { return e.status == statusRemoved }

// TooOld reports whether the build of either member is too old (see version.Check).
func (e *RefusedError) TooOld() bool { return e.status == statusLevel }

// Outlived reports whether this member was rejected because its data directory is an old image or a
// copy: the peer has seen a later or concurrent process of the same member. See Runs.
func (e *RefusedError) Outlived() bool { return e.status == statusOutlived }

// Late reports whether the cluster has risen from below level 7 without this member. Peers accept
// the member once its data directory records version.Oldest.
func (e *RefusedError) Late() bool { return e.status == statusLate }

// Began reports whether a Probe was rejected because the member has already run in the cluster.
func (e *RefusedError) Began() bool { return e.status == statusBegan }

var errHandshake = errors.New("malformed handshake")

func appendHello(dst []byte, h hello) []byte {
	tail := appendOrigin(nil, h.origin)
	urls := appendURLs(nil, maxHelloBody-helloBody-levelLen-sizeLen-len(tail), h.at, h.urls)
	dst = append(dst, helloMagic[:]...)
	dst = binary.BigEndian.AppendUint16(dst, uint16(helloBody+levelLen+sizeLen+len(urls)+len(tail)))
	dst = binary.BigEndian.AppendUint16(dst, h.version)
	dst = append(dst, byte(h.channel), h.flags)
	dst = binary.BigEndian.AppendUint64(dst, h.cluster)
	dst = binary.BigEndian.AppendUint64(dst, h.from)
	dst = binary.BigEndian.AppendUint64(dst, h.to)
	dst = binary.BigEndian.AppendUint64(dst, h.incarnation)
	dst = appendLevel(dst, h.level)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(urls)))
	return append(append(dst, urls...), tail...)
}

// appendURLs encodes the dialed URL (at), which may be empty, followed by as many of urls as fit
// into limit bytes.
func appendURLs(dst []byte, limit int, at string, urls []string) []byte {
	if len(at) > maxURL {
		at = ""
	}
	dst = append(append(dst, byte(len(at))), at...)
	for _, u := range urls {
		if u != "" && len(u) <= maxURL && len(dst)+1+len(u) <= limit {
			dst = append(append(dst, byte(len(u))), u...)
		}
	}
	return dst
}

// readURLs decodes the peer URLs in a handshake: a 2-byte size, followed by the output of
// appendURLs. It returns the dialed URL and the dialer's own URLs. Both are empty for older
// releases, which send no URLs.
func readURLs(b []byte) (at string, urls []string, err error) {
	if len(b) < sizeLen {
		return "", nil, nil
	}
	size := int(binary.BigEndian.Uint16(b))
	b = b[sizeLen:]
	if size > len(b) {
		return "", nil, fmt.Errorf("%w: peer URLs of %d bytes", errHandshake, size)
	}
	b = b[:size]
	for i := 0; len(b) > 0; i++ {
		n := 1 + int(b[0])
		if n > len(b) {
			return "", nil, fmt.Errorf("%w: a peer URL is cut short", errHandshake)
		}
		switch u := string(b[1:n]); {
		case i == 0:
			at = u
		case u != "":
			urls = append(urls, u)
		}
		b = b[n:]
	}
	return at, urls, nil
}

func appendLevel(dst []byte, l version.Level) []byte {
	return binary.BigEndian.AppendUint16(dst, uint16(l))
}

// readLevel decodes a member's level. The first release sends none, which means level 0.
func readLevel(b []byte) version.Level {
	if len(b) < levelLen {
		return version.Level0
	}
	return version.Level(binary.BigEndian.Uint16(b))
}

// readHello reads a handshake request (hello), whose leading magic bytes have already been read.
func readHello(r io.Reader) (hello, error) {
	var length [2]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return hello{}, fmt.Errorf("reading the handshake: %w", err)
	}
	n := int(binary.BigEndian.Uint16(length[:]))
	if n < helloBody || n > maxHelloBody {
		return hello{}, fmt.Errorf("%w: length %d", errHandshake, n)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return hello{}, fmt.Errorf("reading the handshake: %w", err)
	}
	h := hello{
		version:     binary.BigEndian.Uint16(b),
		channel:     Channel(b[2]),
		flags:       b[3],
		cluster:     binary.BigEndian.Uint64(b[4:]),
		from:        binary.BigEndian.Uint64(b[12:]),
		to:          binary.BigEndian.Uint64(b[20:]),
		incarnation: binary.BigEndian.Uint64(b[28:]),
		level:       readLevel(b[helloBody:]),
	}
	var err error
	rest := b[min(n, helloBody+levelLen):]
	if h.at, h.urls, err = readURLs(rest); err == nil && len(rest) >= sizeLen {
		h.origin = readOrigin(rest[sizeLen+binary.BigEndian.Uint16(rest):])
	}
	return h, err
}

func appendReply(dst []byte, r reply) []byte {
	reason := r.reason
	if len(reason) > maxReason {
		reason = reason[:maxReason]
	}
	dst = append(dst, replyMagic[:]...)
	dst = binary.BigEndian.AppendUint16(dst, r.version)
	dst = append(dst, r.status, r.flags)
	dst = binary.BigEndian.AppendUint64(dst, r.member)
	dst = binary.BigEndian.AppendUint64(dst, r.incarnation)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(reason)))
	return append(dst, reason...)
}

func readReply(rd io.Reader) (reply, error) {
	var b [replyHeader]byte
	if _, err := io.ReadFull(rd, b[:]); err != nil {
		return reply{}, fmt.Errorf("reading the answer to the handshake: %w", err)
	}
	if [magicLen]byte(b[:magicLen]) != replyMagic {
		return reply{}, fmt.Errorf("%w: the other side is not a kvd peer port", errHandshake)
	}
	r := reply{
		version:     binary.BigEndian.Uint16(b[8:]),
		status:      b[10],
		flags:       b[11],
		member:      binary.BigEndian.Uint64(b[12:]),
		incarnation: binary.BigEndian.Uint64(b[20:]),
	}
	n := int(binary.BigEndian.Uint16(b[28:]))
	if n > maxReason {
		return reply{}, fmt.Errorf("%w: reason of %d bytes", errHandshake, n)
	}
	if n > 0 {
		reason := make([]byte, n)
		if _, err := io.ReadFull(rd, reason); err != nil {
			return reply{}, fmt.Errorf("reading the answer to the handshake: %w", err)
		}
		r.reason = string(reason)
	}
	return r, nil
}
