package wire

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Each sizeX function has a matching appendX that appends exactly that many bytes. Nested sizes are
// recomputed at each level, which is cheap because only nested transactions add levels.

// sizeHeader returns the encoded size of a response header, without its field tag and length.
func sizeHeader(m *pb.ResponseHeader) int {
	return sizeUint(1, m.ClusterId) + sizeUint(2, m.MemberId) + sizeInt(3, m.Revision) + sizeUint(4, m.RaftTerm)
}

// SizeHeaderField returns the encoded size of a response header, including its field tag and
// length.
func SizeHeaderField(m *pb.ResponseHeader) int {
	if m == nil {
		return 0
	}
	return sizeMessage(1, sizeHeader(m))
}

// AppendHeaderField appends a header as the first field of a response; the rest
// of the response may follow.
func AppendHeaderField(b []byte, m *pb.ResponseHeader) []byte {
	if m == nil {
		return b
	}
	b = appendLength(b, 1, sizeHeader(m))
	b = appendUint(b, 1, m.ClusterId)
	b = appendUint(b, 2, m.MemberId)
	b = appendInt(b, 3, m.Revision)
	return appendUint(b, 4, m.RaftTerm)
}

func sizeKV(m *mvccpb.KeyValue) int {
	if m == nil {
		return 0
	}
	return sizeBytes(1, m.Key) + sizeInt(2, m.CreateRevision) + sizeInt(3, m.ModRevision) +
		sizeInt(4, m.Version) + sizeBytes(5, m.Value) + sizeInt(6, m.Lease)
}

func appendKV(b []byte, field int, m *mvccpb.KeyValue) []byte {
	if m == nil {
		return appendLength(b, field, 0)
	}
	return appendInt(append(appendKVHead(b, field, m), m.Value...), 6, m.Lease)
}

// appendKVHead appends everything that precedes the bytes of the value.
func appendKVHead(b []byte, field int, m *mvccpb.KeyValue) []byte {
	b = appendLength(b, field, sizeKV(m))
	b = appendBytes(b, 1, m.Key)
	b = appendInt(b, 2, m.CreateRevision)
	b = appendInt(b, 3, m.ModRevision)
	b = appendInt(b, 4, m.Version)
	if len(m.Value) == 0 {
		return b
	}
	return appendLength(b, 5, len(m.Value))
}

func sizeKVs(field int, kvs []*mvccpb.KeyValue) int {
	n := 0
	for _, kv := range kvs {
		n += sizeMessage(field, sizeKV(kv))
	}
	return n
}

// sizeRangeResponse, like the other size functions for responses, excludes the header.
func sizeRangeResponse(m *pb.RangeResponse) int {
	return sizeKVs(2, m.Kvs) + sizeBool(3, m.More) + sizeInt(4, m.Count)
}

func appendRangeResponse(b []byte, m *pb.RangeResponse) []byte {
	for _, kv := range m.Kvs {
		b = appendKV(b, 2, kv)
	}
	b = appendBool(b, 3, m.More)
	return appendInt(b, 4, m.Count)
}

func sizePutResponse(m *pb.PutResponse) int {
	if m.PrevKv == nil {
		return 0
	}
	return sizeMessage(2, sizeKV(m.PrevKv))
}

func appendPutResponse(b []byte, m *pb.PutResponse) []byte {
	if m.PrevKv == nil {
		return b
	}
	return appendKV(b, 2, m.PrevKv)
}

func sizeDeleteResponse(m *pb.DeleteRangeResponse) int {
	return sizeInt(2, m.Deleted) + sizeKVs(3, m.PrevKvs)
}

func appendDeleteResponse(b []byte, m *pb.DeleteRangeResponse) []byte {
	b = appendInt(b, 2, m.Deleted)
	for _, kv := range m.PrevKvs {
		b = appendKV(b, 3, kv)
	}
	return b
}

func sizeTxnResponse(m *pb.TxnResponse) int {
	n := sizeBool(2, m.Succeeded)
	for _, r := range m.Responses {
		n += sizeMessage(3, sizeResponseOp(r))
	}
	return n
}

func appendTxnResponse(b []byte, m *pb.TxnResponse) []byte {
	b = appendBool(b, 2, m.Succeeded)
	for _, r := range m.Responses {
		b = appendResponseOp(appendLength(b, 3, sizeResponseOp(r)), r)
	}
	return b
}

func sizeResponseOp(m *pb.ResponseOp) int {
	if m == nil {
		return 0
	}
	switch r := m.Response.(type) {
	case *pb.ResponseOp_ResponseRange:
		return sizeMessage(1, sizeResponse(r.ResponseRange))
	case *pb.ResponseOp_ResponsePut:
		return sizeMessage(2, sizeResponse(r.ResponsePut))
	case *pb.ResponseOp_ResponseDeleteRange:
		return sizeMessage(3, sizeResponse(r.ResponseDeleteRange))
	case *pb.ResponseOp_ResponseTxn:
		return sizeMessage(4, sizeResponse(r.ResponseTxn))
	}
	return 0
}

func appendResponseOp(b []byte, m *pb.ResponseOp) []byte {
	if m == nil {
		return b
	}
	switch r := m.Response.(type) {
	case *pb.ResponseOp_ResponseRange:
		return appendResponse(appendLength(b, 1, sizeResponse(r.ResponseRange)), r.ResponseRange)
	case *pb.ResponseOp_ResponsePut:
		return appendResponse(appendLength(b, 2, sizeResponse(r.ResponsePut)), r.ResponsePut)
	case *pb.ResponseOp_ResponseDeleteRange:
		return appendResponse(appendLength(b, 3, sizeResponse(r.ResponseDeleteRange)), r.ResponseDeleteRange)
	case *pb.ResponseOp_ResponseTxn:
		return appendResponse(appendLength(b, 4, sizeResponse(r.ResponseTxn)), r.ResponseTxn)
	}
	return b
}

// sizeResponse returns the size of a KV response, including its header if it has one.
func sizeResponse(m any) int {
	body, ok := SizeBody(m)
	if !ok {
		return 0
	}
	return SizeHeaderField(Header(m)) + body
}

func appendResponse(b []byte, m any) []byte {
	b = AppendHeaderField(b, Header(m))
	b, _ = AppendBody(b, m)
	return b
}

// Header returns the header of a response, or nil if it has none.
func Header(m any) *pb.ResponseHeader {
	if r, ok := m.(interface{ GetHeader() *pb.ResponseHeader }); ok {
		return r.GetHeader()
	}
	return nil
}

// SizeBody returns the size of a Range, Put, DeleteRange or Txn response without its header. ok is
// false for nil and for any other message.
func SizeBody(m any) (size int, ok bool) {
	switch r := m.(type) {
	case *pb.RangeResponse:
		if r != nil {
			return sizeRangeResponse(r), true
		}
	case *pb.PutResponse:
		if r != nil {
			return sizePutResponse(r), true
		}
	case *pb.DeleteRangeResponse:
		if r != nil {
			return sizeDeleteResponse(r), true
		}
	case *pb.TxnResponse:
		if r != nil {
			return sizeTxnResponse(r), true
		}
	}
	return 0, false
}

// AppendBody appends a Range, Put, DeleteRange or Txn response without its header.
func AppendBody(b []byte, m any) (_ []byte, ok bool) {
	switch r := m.(type) {
	case *pb.RangeResponse:
		if r != nil {
			return appendRangeResponse(b, r), true
		}
	case *pb.PutResponse:
		if r != nil {
			return appendPutResponse(b, r), true
		}
	case *pb.DeleteRangeResponse:
		if r != nil {
			return appendDeleteResponse(b, r), true
		}
	case *pb.TxnResponse:
		if r != nil {
			return appendTxnResponse(b, r), true
		}
	}
	return b, false
}

// SizeNested is the size of a response, header included, as the first field of
// another message.
func SizeNested(m any) int { return sizeMessage(1, sizeResponse(m)) }

// AppendNested appends a response, header included, as the first field of another
// message.
func AppendNested(b []byte, m any) []byte {
	return appendResponse(appendLength(b, 1, sizeResponse(m)), m)
}

// pieceBytes is the size of the buffers into which small key-values are packed.
const pieceBytes = 64 << 10

// pieces builds an encoded message as a list of byte slices.
type pieces struct {
	all [][]byte
	// chunk is the buffer being filled. Its first "begun" bytes have already been appended to the
	// list in the field "all".
	chunk []byte
	begun int
}

// Pieces encodes a large response, without its header, as a list of byte slices. It clears the
// elements of m.Kvs as it goes, so that they can be freed. Large values are referenced instead of
// copied. The parameter "shared" is the smallest size, in bytes, that counts as large.
func Pieces(m *pb.RangeResponse, shared int) [][]byte {
	var p pieces
	for i, kv := range m.Kvs {
		p.keyValue(kv, shared)
		m.Kvs[i] = nil
	}
	p.reserve(sizeBool(3, m.More) + sizeInt(4, m.Count))
	p.chunk = appendInt(appendBool(p.chunk, 3, m.More), 4, m.Count)
	p.cut()
	return p.all
}

func (p *pieces) keyValue(kv *mvccpb.KeyValue, shared int) {
	size := sizeKV(kv)
	if len(kv.GetValue()) < shared {
		p.reserve(sizeMessage(2, size))
		p.chunk = appendKV(p.chunk, 2, kv)
		return
	}
	p.reserve(sizeMessage(2, size) - len(kv.Value))
	p.chunk = appendKVHead(p.chunk, 2, kv)
	p.cut()
	p.all = append(p.all, kv.Value)
	p.chunk = appendInt(p.chunk, 6, kv.Lease)
}

// reserve ensures that chunk has capacity for n more bytes.
func (p *pieces) reserve(n int) {
	if cap(p.chunk)-len(p.chunk) < n {
		p.cut()
		p.chunk, p.begun = make([]byte, 0, max(pieceBytes, n)), 0
	}
}

// cut ends the current slice of the encoded message. It appends the bytes that were written to
// p.chunk since the last cut to the list p.all.
func (p *pieces) cut() {
	if n := len(p.chunk); n > p.begun {
		p.all = append(p.all, p.chunk[p.begun:n:n])
		p.begun = n
	}
}
