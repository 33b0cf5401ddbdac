package link

import (
	"encoding/binary"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/peerframe"
	"github.com/kvd-io/kvd/router/wire"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Types of the router's messages (frames) on the request channel between members. The numbers are
// allocated in package peerframe, so add new types there.
const (
	FrameRequest      = peerframe.RouterRequest
	FrameReply        = peerframe.RouterReply
	FrameCancel       = peerframe.RouterCancel
	FrameResolve      = peerframe.RouterResolve
	FrameResolveReply = peerframe.RouterResolveReply
	FrameFarewell     = peerframe.RouterFarewell
	// FrameWritten is a request frame that is prefixed with the identity of the writing client.
	FrameWritten = peerframe.RouterRequestWithWriter
)

// OpKind is the type of a forwarded request.
type OpKind byte

// The types of forwarded requests.
const (
	OpRange OpKind = iota + 1
	OpPut
	OpDelete
	OpTxn
	// OpPart is a step of a cross-shard transaction, such as latch, acquire or stage.
	OpPart
	// OpCrossTxn is a cross-shard transaction for the member's coordinator. It names no shard.
	OpCrossTxn
)

// Flags of a request frame.
const (
	flagConfirm = 1 << iota
	flagReadRev
	flagTraced
	flagAuth
	flagToFollower
	flagGets
	flagVote // since level 11
)

// RequestFrame is a client's request on its way to the owner.
//
//	kind[1] id[8] op[1] flags[1] shard timeout_ms [read_rev stamp] [parent[25]] [auth]
//	[gets[1]] [vote] protobuf
//
// Numbers without a size are varints.
type RequestFrame struct {
	ID      uint64
	Op      OpKind
	Confirm bool
	Shard   uint64
	// ToFollower marks a get for a follower.
	ToFollower bool
	// Gets is shard.Request.Gets.
	Gets uint8
	// Vote is the sender's vote (see package sequencer), or zero.
	Vote uint64
	// Timeout is the time that remains until the request times out at the gateway. 0 means no
	// limit.
	Timeout time.Duration
	ReadRev int64
	Reading ownership.Reading
	// Parent identifies the gateway's trace span (see reqctx.AppendParentSpan), if the request is
	// traced.
	Parent []byte
	// Auth is the auth version under which the client's permissions were checked.
	Auth uint64
	// Body is the request's protobuf. After decoding it aliases the frame.
	Body []byte
	// Writer identifies the client of a write. It is zero for reads and if unknown.
	Writer writers.Writer
}

// AppendRequestFrame encodes a request.
func AppendRequestFrame(b []byte, f *RequestFrame) []byte {
	if f.Writer != (writers.Writer{}) {
		b = appendWriter(b, &f.Writer)
	}
	b = append(b, FrameRequest)
	b = binary.LittleEndian.AppendUint64(b, f.ID)
	flags := byte(0)
	if f.Confirm {
		flags |= flagConfirm
	}
	if f.ReadRev > 0 {
		flags |= flagReadRev
	}
	if len(f.Parent) == reqctx.ParentSpanBytes {
		flags |= flagTraced
	}
	if f.Auth != 0 {
		flags |= flagAuth
	}
	if f.ToFollower {
		flags |= flagToFollower
	}
	if f.Gets != 0 {
		flags |= flagGets
	}
	if f.Vote != 0 {
		flags |= flagVote
	}
	b = append(b, byte(f.Op), flags)
	b = binary.AppendUvarint(b, f.Shard)
	b = binary.AppendUvarint(b, uint64(max(f.Timeout, 0)/time.Millisecond))
	if f.ReadRev > 0 {
		b = binary.AppendUvarint(b, uint64(f.ReadRev))
		b = binary.AppendUvarint(b, f.Reading.SeqEpoch)
		b = binary.AppendVarint(b, int64(f.Reading.Reading))
		b = binary.AppendUvarint(b, f.Reading.MapVersion)
		b = binary.AppendUvarint(b, f.Reading.AuthVersion)
		b = binary.AppendVarint(b, f.Reading.CompactRevision)
	}
	if flags&flagTraced != 0 {
		b = append(b, f.Parent...)
	}
	if f.Auth != 0 {
		b = binary.AppendUvarint(b, f.Auth)
	}
	if f.Gets != 0 {
		b = append(b, f.Gets)
	}
	if f.Vote != 0 {
		b = binary.AppendUvarint(b, f.Vote)
	}
	return append(b, f.Body...)
}

// appendWriter appends the prefix that identifies the client of the request frame that follows: one
// byte for the frame kind, one for the length, and the encoded writer.
func appendWriter(b []byte, w *writers.Writer) []byte {
	b = append(b, FrameWritten, 0)
	at := len(b)
	b = w.Append(b)
	b[at-1] = byte(len(b) - at)
	return b
}

// writer reads the optional client identity that appendWriter puts in front of a request frame.
// told is false if the frame has none.
func (r *frameReader) writer() (encoded []byte, told bool) {
	if len(r.b) == 0 || r.b[0] != FrameWritten {
		return nil, false
	}
	r.kind(FrameWritten)
	return r.bytes(), true
}

// callID extracts the call ID from the start of a request or resolve frame. ok is false for other
// frames.
func callID(head []byte) (id uint64, ok bool) {
	r := frameReader{b: head}
	r.writer()
	kind := r.byte()
	id = r.fixed64()
	return id, !r.bad && (kind == FrameRequest || kind == FrameResolve)
}

// DecodeRequestFrame decodes a request. The result aliases b.
func DecodeRequestFrame(b []byte) (f RequestFrame, err error) {
	r := frameReader{b: b}
	if writer, told := r.writer(); told {
		f.Writer = writers.Decode(writer)
	}
	r.kind(FrameRequest)
	f.ID = r.fixed64()
	f.Op = OpKind(r.byte())
	flags := r.byte()
	f.Confirm, f.ToFollower = flags&flagConfirm != 0, flags&flagToFollower != 0
	f.Shard = r.uvarint()
	ms := r.uvarint()
	f.Timeout = time.Duration(min(ms, uint64(time.Hour/time.Millisecond))) * time.Millisecond
	if flags&flagReadRev != 0 {
		f.ReadRev = int64(r.uvarint())
		f.Reading.SeqEpoch = r.uvarint()
		f.Reading.Reading = time.Duration(r.varint())
		f.Reading.MapVersion = r.uvarint()
		f.Reading.AuthVersion = r.uvarint()
		f.Reading.CompactRevision = r.varint()
		if f.ReadRev <= 0 {
			r.bad = true
		}
	}
	if flags&flagTraced != 0 {
		if len(r.b) < reqctx.ParentSpanBytes {
			r.bad = true
		} else {
			f.Parent, r.b = r.b[:reqctx.ParentSpanBytes], r.b[reqctx.ParentSpanBytes:]
		}
	}
	if flags&flagAuth != 0 {
		f.Auth = r.uvarint()
	}
	if flags&flagGets != 0 {
		f.Gets = r.byte()
	}
	if flags&flagVote != 0 {
		f.Vote = r.uvarint()
	}
	if f.Op < OpRange || f.Op > OpCrossTxn || flags&^(flagConfirm|flagReadRev|flagTraced|flagAuth|flagToFollower|flagGets|flagVote) != 0 {
		r.bad = true
	}
	f.Body = r.b
	return f, r.err("request")
}

// ReplyFrame is the owner's response to a forwarded request (a RequestFrame). Its format is:
//
//	kind[1] id[8] status[1] OK: revision applied generation body
//	                        else: the error's fields
type ReplyFrame struct {
	ID  uint64
	Err error
	// Body is the response's protobuf without its header. After decoding it
	// aliases the frame.
	Body []byte

	Revision   int64
	Applied    uint64
	Generation uint64
}

// AppendReplyHead appends all fields of a successful reply frame that precede the response body.
func AppendReplyHead(b []byte, id uint64, rep *shard.Reply) []byte {
	b = append(b, FrameReply)
	b = binary.LittleEndian.AppendUint64(b, id)
	b = append(b, replyOK)
	b = binary.AppendVarint(b, rep.Revision)
	b = binary.AppendUvarint(b, rep.Applied)
	return binary.AppendUvarint(b, rep.Generation)
}

// AppendReplyError encodes the reply to a failed request.
func AppendReplyError(b []byte, id uint64, err error, toStatus StatusFunc) []byte {
	b = append(b, FrameReply)
	b = binary.LittleEndian.AppendUint64(b, id)
	return AppendError(b, err, toStatus)
}

// DecodeReplyFrame decodes a reply. The result aliases b.
func DecodeReplyFrame(b []byte) (f ReplyFrame, err error) {
	r := frameReader{b: b}
	r.kind(FrameReply)
	f.ID = r.fixed64()
	if st := r.byte(); st == replyOK {
		f.Revision = r.varint()
		f.Applied = r.uvarint()
		f.Generation = r.uvarint()
		f.Body = r.b
	} else {
		f.Err = r.error(st)
	}
	return f, r.err("reply")
}

func appendCancelFrame(b []byte, id uint64) []byte {
	return binary.LittleEndian.AppendUint64(append(b, FrameCancel), id)
}

func decodeCancelFrame(b []byte) (id uint64, err error) {
	r := frameReader{b: b}
	r.kind(FrameCancel)
	id = r.fixed64()
	return id, r.end("cancel")
}

// ResolveFrame asks a member for the resolved revisions of shards it owns.
//
//	kind[1] id[8] timeout_ms revision n shard...
type ResolveFrame struct {
	ID      uint64
	Timeout time.Duration
	Rev     int64
	Shards  []uint64
}

// AppendResolveFrame encodes a query for resolved revisions.
func AppendResolveFrame(b []byte, f *ResolveFrame) []byte {
	b = append(b, FrameResolve)
	b = binary.LittleEndian.AppendUint64(b, f.ID)
	b = binary.AppendUvarint(b, uint64(max(f.Timeout, 0)/time.Millisecond))
	b = binary.AppendVarint(b, f.Rev)
	b = binary.AppendUvarint(b, uint64(len(f.Shards)))
	for _, s := range f.Shards {
		b = binary.AppendUvarint(b, s)
	}
	return b
}

// DecodeResolveFrame decodes a query for resolved revisions.
func DecodeResolveFrame(b []byte) (f ResolveFrame, err error) {
	r := frameReader{b: b}
	r.kind(FrameResolve)
	f.ID = r.fixed64()
	f.Timeout = time.Duration(min(r.uvarint(), uint64(time.Hour/time.Millisecond))) * time.Millisecond
	f.Rev = r.varint()
	for range r.count(MaxResolve) {
		f.Shards = append(f.Shards, r.uvarint())
	}
	return f, r.end("resolve")
}

// Resolved is one shard's result in a query for resolved revisions: the revision up to which all
// writes to the shard are applied, or an error.
type Resolved struct {
	shard.Resolved
	Err error
}

// AppendResolveReply encodes the reply to a query for resolved revisions, in this format:
//
//	kind[1] id[8] more[1] n (shard status (generation start end applied revision | error))...
//
// The flag "more" is set if further replies to the same query will follow.
func AppendResolveReply(b []byte, id uint64, answers []Resolved, more bool, toStatus StatusFunc) []byte {
	b = append(b, FrameResolveReply)
	b = binary.LittleEndian.AppendUint64(b, id)
	if more {
		b = append(b, 1)
	} else {
		b = append(b, 0)
	}
	b = binary.AppendUvarint(b, uint64(len(answers)))
	for _, a := range answers {
		b = binary.AppendUvarint(b, a.Shard)
		if a.Err != nil {
			b = AppendError(b, a.Err, toStatus)
			continue
		}
		b = append(b, replyOK)
		b = binary.AppendUvarint(b, a.Generation)
		b = append(binary.AppendUvarint(b, uint64(len(a.Span.Start))), a.Span.Start...)
		b = append(binary.AppendUvarint(b, uint64(len(a.Span.End))), a.Span.End...)
		b = binary.AppendUvarint(b, a.Applied)
		b = binary.AppendVarint(b, a.Revision)
	}
	return b
}

// decodeResolveReply decodes a resolve reply. The results do not alias b.
func decodeResolveReply(b []byte) (id uint64, answers []Resolved, more bool, err error) {
	r := frameReader{b: b}
	r.kind(FrameResolveReply)
	id = r.fixed64()
	more = r.byte() != 0
	for range r.count(MaxResolve) {
		var a Resolved
		a.Shard = r.uvarint()
		if st := r.byte(); st != replyOK {
			a.Err = r.error(st)
		} else {
			a.Generation = r.uvarint()
			a.Span = keyspace.Span{Start: append([]byte(nil), r.bytes()...), End: append([]byte(nil), r.bytes()...)}
			a.Applied = r.uvarint()
			a.Revision = r.varint()
		}
		if r.bad {
			break
		}
		answers = append(answers, a)
	}
	return id, answers, more, r.end("resolve reply")
}

// AppendReplyBody appends the encoded response message of a shard's reply, without the message's
// response header.
func AppendReplyBody(b []byte, rep *shard.Reply) []byte {
	if rep.Part != nil {
		// Marshalling a message without required fields does not fail.
		b, _ = proto.MarshalOptions{}.MarshalAppend(b, rep.Part)
		return b
	}
	b, _ = wire.AppendBody(b, Response(rep))
	return b
}

// Response returns the response message that a shard's reply holds, or nil if it holds none.
func Response(rep *shard.Reply) proto.Message {
	switch {
	case rep.Range != nil:
		return rep.Range
	case rep.Put != nil:
		return rep.Put
	case rep.Delete != nil:
		return rep.Delete
	case rep.Txn != nil:
		return rep.Txn
	case rep.Part != nil:
		return rep.Part
	}
	return nil
}
