package gateway

import (
	"encoding/base64"
	"slices"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/process"
)

const (
	// keyOverhead is an upper bound on the JSON text of a key and value, apart from their contents.
	keyOverhead = 200
	// yieldBytes is about how much is encoded before other tenants' requests may run. It is a
	// multiple of 3, so that base64 adds no padding between the chunks of a value.
	yieldBytes = 96 << 10
)

// marshalRange returns the same JSON as protojson with the gateway's options, for a response that
// has at least one key. It is several times as fast, because it does not copy the base64 text or
// scan it for characters to escape.
func (j largeJSON) marshalRange(r *pb.RangeResponse) (b []byte, err error) {
	size := keyOverhead
	for _, kv := range r.Kvs {
		size += keyOverhead + base64.StdEncoding.EncodedLen(len(kv.Key)+len(kv.Value))
	}
	b = append(make([]byte, 0, size), '{')
	if r.Header != nil {
		if b, err = j.MarshalAppend(appendName(b, "header"), r.Header); err != nil {
			return nil, err
		}
	}
	b = append(appendName(b, "kvs"), '[')
	for i, kv := range r.Kvs {
		if i > 0 {
			b = append(b, ',')
		}
		b = appendBytes(append(b, '{'), "key", kv.Key)
		b = appendInt(b, "create_revision", kv.CreateRevision)
		b = appendInt(b, "mod_revision", kv.ModRevision)
		b = appendInt(b, "version", kv.Version)
		b = appendBytes(b, "value", kv.Value)
		b = append(appendInt(b, "lease", kv.Lease), '}')
	}
	if b = append(b, ']'); r.More {
		b = append(appendName(b, "more"), "true"...)
	}
	return append(appendInt(b, "count", r.Count), '}'), nil
}

// appendName begins a field of the JSON object at the end of b.
func appendName(b []byte, name string) []byte {
	if b[len(b)-1] != '{' {
		b = append(b, ',')
	}
	return append(append(append(b, '"'), name...), `":`...)
}

func appendBytes(b []byte, name string, v []byte) []byte {
	if len(v) == 0 {
		return b
	}
	b = append(appendName(b, name), '"')
	for chunk := range slices.Chunk(v, yieldBytes) {
		before := len(b)
		b = base64.StdEncoding.AppendEncode(b, chunk)
		if len(b)/yieldBytes > before/yieldBytes && process.HasSpareProcs() { // tenants are competing
			process.Yield()
		}
	}
	return append(b, '"')
}

func appendInt(b []byte, name string, v int64) []byte {
	if v == 0 {
		return b
	}
	return append(strconv.AppendInt(append(appendName(b, name), '"'), v, 10), '"')
}
