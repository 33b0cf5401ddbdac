package main

import (
	"fmt"
	"time"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
)

// The load generator works on encoded etcd messages, to leave as much CPU as possible to the
// servers. Each worker encodes its request once and overwrites only the bytes that change.
// Responses are only measured or partly parsed, and never fully decoded.

// frame is an encoded request. It must not be modified while its call is in flight.
type frame struct {
	bytes []byte
	// keyAt and endAt are the byte offsets of the request's key and range end. kvd's direct client
	// (package direct) needs these fields to route the request. An offset is 0 unless the request
	// has exactly one such field.
	keyAt, endAt int
}

// GetKey returns the request's key, if the request is for a single key or a single range.
func (f *frame) GetKey() []byte { return f.key(f.keyAt) }

// GetRangeEnd returns the end of a range.
func (f *frame) GetRangeEnd() []byte { return f.key(f.endAt) }

func (f *frame) key(at int) []byte {
	if at == 0 {
		return nil
	}
	return f.bytes[at : at+keyLen]
}

// answer records only the encoded length of a response, which is enough to detect an empty one.
type answer struct{ size int }

// watchBatch receives the decoded fields of one watch response. The decoder calls the function in
// the event field for each event that has a value. The value is valid only during that call.
type watchBatch struct {
	event   func(watchID int64, value []byte)
	at      time.Time // when it arrived
	created bool
	// revision is the revision in the response's header.
	revision int64
	events   int    // puts and deletions
	reason   string // why the watch was cancelled
	cancel   bool
}

// wireCodec is the load generator's gRPC codec. It is named "proto", because gRPC puts the name
// into the content-type header.
type wireCodec struct{}

func (wireCodec) Name() string { return "proto" }

func (wireCodec) Marshal(v any) (mem.BufferSlice, error) {
	f, ok := v.(*frame)
	if !ok {
		return nil, fmt.Errorf("wire codec: cannot send %T", v)
	}
	return mem.BufferSlice{mem.SliceBuffer(f.bytes)}, nil
}

func (wireCodec) Unmarshal(data mem.BufferSlice, v any) error {
	switch v := v.(type) {
	case *answer:
		v.size = data.Len()
		return nil
	case *watchBatch:
		buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
		defer buf.Free()
		return v.decode(buf.ReadOnlyData())
	case *page:
		buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
		defer buf.Free()
		return v.decode(buf.ReadOnlyData())
	}
	return fmt.Errorf("wire codec: cannot receive into %T", v)
}

// decode extracts the batch's fields from an encoded etcdserverpb.WatchResponse.
func (w *watchBatch) decode(b []byte) error {
	var id int64
	w.at, w.created, w.cancel, w.reason, w.events = time.Now(), false, false, "", 0
	return fields(b, func(num protowire.Number, n uint64, data []byte) error {
		switch num {
		case 1:
			return headerRevision(data, &w.revision)
		case 2:
			id = int64(n)
		case 3:
			w.created = n != 0
		case 4:
			w.cancel = n != 0
		case 6:
			w.reason = string(data)
		case 11: // event
			w.events++
			return fields(data, func(num protowire.Number, _ uint64, data []byte) error {
				if num != 2 { // kv
					return nil
				}
				return fields(data, func(num protowire.Number, _ uint64, data []byte) error {
					if num == 5 { // value
						w.event(id, data)
					}
					return nil
				})
			})
		}
		return nil
	})
}

// fields calls fn for every field of an encoded protobuf message. fn receives the value of a varint
// field in n, and the contents of a length-delimited field in data.
func fields(b []byte, fn func(num protowire.Number, n uint64, data []byte) error) error {
	for len(b) > 0 {
		num, typ, l := protowire.ConsumeTag(b)
		if l < 0 {
			return protowire.ParseError(l)
		}
		b = b[l:]
		var n uint64
		var data []byte
		switch typ {
		case protowire.VarintType:
			n, l = protowire.ConsumeVarint(b)
		case protowire.BytesType:
			data, l = protowire.ConsumeBytes(b)
		default:
			l = protowire.ConsumeFieldValue(num, typ, b)
		}
		if l < 0 {
			return protowire.ParseError(l)
		}
		b = b[l:]
		if err := fn(num, n, data); err != nil {
			return err
		}
	}
	return nil
}

// putFrame encodes a PutRequest, and returns the offsets of its key and value.
func putFrame(key, value []byte) (f *frame, keyAt, valueAt int) {
	b := protowire.AppendTag(nil, 1, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(len(key)))
	keyAt = len(b)
	b = append(b, key...)
	b = protowire.AppendTag(b, 2, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(len(value)))
	valueAt = len(b)
	return &frame{bytes: append(b, value...), keyAt: keyAt}, keyAt, valueAt
}

// rangeFrame encodes a RangeRequest; end may be empty.
func rangeFrame(key, end []byte) (f *frame, keyAt, endAt int) {
	b := protowire.AppendTag(nil, 1, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(len(key)))
	keyAt = len(b)
	b = append(b, key...)
	if len(end) > 0 {
		b = protowire.AppendTag(b, 2, protowire.BytesType)
		b = protowire.AppendVarint(b, uint64(len(end)))
		endAt = len(b)
		b = append(b, end...)
	}
	return &frame{bytes: b, keyAt: keyAt, endAt: endAt}, keyAt, endAt
}

// txnFrame encodes a TxnRequest with one put per key, and returns the offsets of the keys.
func txnFrame(keys, valueBytes int) (f *frame, keysAt []int) {
	var b []byte
	for i := range keys {
		put, keyAt, _ := putFrame(benchKey(i), make([]byte, valueBytes))
		op := protowire.AppendBytes(protowire.AppendTag(nil, 2, protowire.BytesType), put.bytes) // RequestOp.request_put
		keyAt += len(op) - len(put.bytes)
		b = protowire.AppendVarint(protowire.AppendTag(b, 2, protowire.BytesType), uint64(len(op))) // TxnRequest.success
		keysAt = append(keysAt, len(b)+keyAt)
		b = append(b, op...)
	}
	return &frame{bytes: b}, keysAt
}

// watchFrame encodes a WatchRequest that creates a watch.
func watchFrame(key, end []byte) *frame {
	in, _, _ := rangeFrame(key, end)
	b := protowire.AppendTag(nil, 1, protowire.BytesType)
	b = protowire.AppendBytes(b, in.bytes)
	return &frame{bytes: b}
}
