package wire

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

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
	b := appendLength(p.chunk, 2, size)
	b = appendBytes(b, 1, kv.Key)
	b = appendInt(b, 2, kv.CreateRevision)
	b = appendInt(b, 3, kv.ModRevision)
	b = appendInt(b, 4, kv.Version)
	p.chunk = appendLength(b, 5, len(kv.Value))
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
