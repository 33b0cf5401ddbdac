package writers

import (
	"context"
	"net/netip"
	"strings"
	"unicode/utf8"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Writer identifies the author of a revision. The zero value means unknown.
type Writer struct {
	Cause kvdpb.HistoryWriter_Cause
	// User is a user's name, or the common name of a client's certificate.
	User string
	// Address is the client's IP address. It has no port, so that all connections of a client are
	// the same writer.
	Address netip.Addr
	// Socket is true if the client connected through a Unix socket, and so has no address.
	Socket bool
}

// socketText is shown as the address of a client on a Unix socket.
const socketText = "unix socket"

// maxUser limits the length of a user name, in bytes. Longer names are truncated.
const maxUser = 96

// The first byte of the encoding has the cause in its low four bits and the address type in its
// high four bits. The address and the user name follow. An unknown writer has an empty encoding.
const (
	causeBits = 0x0f

	noAddress = 0x00
	address4  = 0x10
	address6  = 0x20
	socket    = 0x30
)

// Append appends the encoding of w, at most 113 bytes.
func (w *Writer) Append(dst []byte) []byte {
	if *w == (Writer{}) {
		return dst
	}
	head := byte(w.Cause) & causeBits
	switch {
	case w.Socket:
		dst = append(dst, head|socket)
	case w.Address.Is4():
		a := w.Address.As4()
		dst = append(append(dst, head|address4), a[:]...)
	case w.Address.Is6():
		a := w.Address.As16()
		dst = append(append(dst, head|address6), a[:]...)
	default:
		dst = append(dst, head|noAddress)
	}
	return append(dst, short(w.User)...)
}

// short truncates a name to maxUser bytes, at a UTF-8 character boundary.
func short(name string) string {
	if len(name) <= maxUser {
		return name
	}
	end := maxUser
	for end > 0 && !utf8.RuneStart(name[end]) {
		end--
	}
	return name[:end]
}

// Decode is the inverse of Append. It returns the zero Writer for an encoding that it does not
// recognize.
func Decode(b []byte) (w Writer) {
	if len(b) == 0 {
		return w
	}
	size := 0
	switch b[0] &^ causeBits {
	case noAddress:
	case address4:
		size = 4
	case address6:
		size = 16
	case socket:
		w.Socket = true
	default:
		return w
	}
	if len(b) <= size {
		return Writer{}
	}
	w.Cause = kvdpb.HistoryWriter_Cause(b[0] & causeBits)
	if size > 0 {
		w.Address, _ = netip.AddrFromSlice(b[1 : 1+size])
	}
	w.User = string(b[1+size:])
	return w
}

// Message converts an encoded writer to its API message. It returns nil for an unknown writer.
func Message(b []byte) *kvdpb.HistoryWriter {
	w := Decode(b)
	if w == (Writer{}) {
		return nil
	}
	// Replace invalid UTF-8 in the user name, because the common name of a certificate may hold any
	// bytes.
	m := &kvdpb.HistoryWriter{Cause: w.Cause, User: strings.ToValidUTF8(w.User, "\uFFFD")}
	switch {
	case w.Socket:
		m.Address = socketText
	case w.Address.IsValid():
		m.Address = w.Address.String()
	}
	return m
}

type key struct{}

// As returns a context whose writes are recorded with w as their author. In the context of a
// client's request, the caller needs to set only w.Cause.
func As(ctx context.Context, w Writer) context.Context { return context.WithValue(ctx, key{}, w) }

// Of returns the writer that As attached to ctx, or the zero Writer.
func Of(ctx context.Context) Writer {
	w, _ := ctx.Value(key{}).(Writer)
	return w
}
