package command

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/kvd-io/kvd/mvcc"
)

// The first byte of an encoded batch is its format version:
//   - Version1 is a plain batch of writes.
//   - Version2 is a batch that holds commits of cross-shard transactions.
//   - Version3 is a batch that a standby has copied from its source cluster.
//   - Version4 starts a list of the clients that made the writes. A batch of an earlier version
//     follows.
//   - Version5 precedes a batch of an earlier version that holds bulk deletes.
//   - Version6 precedes a compressed batch of version 4 or earlier.
//
// No protobuf message starts with one of these bytes: as tags they would denote field 0, which does
// not exist.
const (
	Version1 = 0x01
	Version2 = 0x02
	// Version3 requires cluster compatibility level 2.
	Version3 = 0x03
	// Version4 requires cluster compatibility level 3.
	Version4 = 0x04
	// Version5 requires cluster compatibility level 5.
	Version5 = 0x05
	// Version6 requires cluster compatibility level 10.
	Version6 = 0x06
)

// ErrMalformed is wrapped by every error of Decode.
var ErrMalformed = errors.New("malformed batch of writes")

// Batch is the decoded form of a raft command that holds write transactions.
type Batch struct {
	// Epoch is the ownership epoch in which the writes were evaluated. Seq is the batch's sequence
	// number within that epoch.
	Epoch, Seq uint64
	// Txns in increasing order of their revisions.
	Txns []Txn
	// History means that a standby has copied the writes from its source cluster, with the source's
	// revisions. Every effect then has an explicit sub-revision, and the sub-revisions may have
	// gaps.
	History bool

	// effects and subs are the backing arrays for the fields Effects and Subs of decoded
	// transactions.
	effects []mvcc.Effect
	subs    []int64
	// runs records which client wrote each transaction, run-length encoded.
	runs []run
}

// Txn is one write transaction.
type Txn struct {
	Revision int64
	Effects  []mvcc.Effect
	// Record is set if this transaction commits a cross-shard transaction. It is an encoded
	// kvdpb.TxnRecord without its revision.
	//
	// Subs holds the sub-revision of each effect if Record or Batch.History is set. Otherwise the
	// effects are numbered from 0.
	Record []byte
	Subs   []int64
	// Writer identifies the client, encoded by package writers. It is nil if unknown.
	Writer []byte
}

// Sub returns the sub-revision of effect i.
func (t *Txn) Sub(i int) int64 {
	if t.Subs != nil {
		return t.Subs[i]
	}
	return int64(i)
}

const (
	flagTombstone = 1 << iota
	flagCreate
	flagLease
	flagDetach
	// flagEnded marks the deletion of a key that the same transaction has put. The encoded put
	// follows. The flag requires cluster compatibility level 1.
	flagEnded
	// flagGap encodes mvcc.Effect.Gap: earlier changes of the key are missing. It is allowed only
	// in a batch that has History set.
	flagGap
	// flagBulk marks a bulk delete. It is allowed only in a batch that starts with the Version5
	// byte.
	flagBulk

	flagsKnown = flagTombstone | flagCreate | flagLease | flagDetach | flagEnded
)

// These are the minimum encoded sizes of a transaction and of an effect, in bytes. The decoder uses
// them to reject an element count that the input is too short for, before it allocates memory.
const (
	minTxnSize    = 2
	minEffectSize = 3
)

// maxPreallocated limits the transactions for which the decoder allocates memory in advance.
const maxPreallocated = 1024

// IsBatch tells a batch from other commands by its first byte.
func IsBatch(cmd []byte) bool {
	return len(cmd) > 0 && cmd[0] >= Version1 && cmd[0] <= Version6
}

// HasBulkDeletes reports whether an encoded batch contains bulk deletes. Applying such a batch has
// to read the store.
func HasBulkDeletes(cmd []byte) bool { return len(cmd) > 0 && cmd[0] == Version5 }

// EffectSize bounds the bytes that an effect takes in a batch.
func EffectSize(e *mvcc.Effect) int {
	size := 1 + 6*binary.MaxVarintLen64 + len(e.Key) + len(e.Value)
	if e.Ended != nil {
		size += 5*binary.MaxVarintLen64 + len(e.Ended.Value)
	}
	if e.Bulk != nil {
		size += len(e.Bulk.End)
	}
	return size
}

// TxnOverhead is the maximum encoded size of a transaction, excluding its effects.
const TxnOverhead = 2 * binary.MaxVarintLen64

// headerOverhead is the maximum encoded size of a batch, excluding its transactions.
const headerOverhead = 2 + 3*binary.MaxVarintLen64

// Encode returns the batch as a raft command.
func (b *Batch) Encode() []byte {
	size := headerOverhead
	version, bulk := byte(Version1), false
	if b.History {
		version = Version3
	}
	for i := range b.Txns {
		t := &b.Txns[i]
		size += TxnOverhead + binary.MaxVarintLen64*len(t.Subs)
		if t.Record != nil {
			version = Version2
			size += binary.MaxVarintLen64 + len(t.Record)
		}
		for j := range b.Txns[i].Effects {
			size += EffectSize(&t.Effects[j])
			bulk = bulk || t.Effects[j].Bulk != nil
		}
	}
	b.findRuns()
	dst := make([]byte, 0, size+runsSize(b.runs))
	if bulk {
		dst = append(dst, Version5)
	}
	dst = appendRuns(dst, b.runs)
	dst = append(dst, version)
	dst = binary.AppendUvarint(dst, b.Epoch)
	dst = binary.AppendUvarint(dst, b.Seq)
	dst = binary.AppendUvarint(dst, uint64(len(b.Txns)))
	last := int64(0)
	for i := range b.Txns {
		t := &b.Txns[i]
		dst = binary.AppendUvarint(dst, uint64(t.Revision-last))
		last = t.Revision
		dst = binary.AppendUvarint(dst, uint64(len(t.Effects)))
		if version == Version2 {
			dst = binary.AppendUvarint(dst, uint64(len(t.Record)))
			dst = append(dst, t.Record...)
		}
		for j := range t.Effects {
			dst = appendEffect(dst, &t.Effects[j])
			if t.Record != nil || b.History {
				dst = binary.AppendUvarint(dst, uint64(t.Sub(j)))
			}
		}
	}
	return dst
}

func appendBulkDelete(dst []byte, e *mvcc.Effect) []byte {
	dst = append(dst, flagTombstone|flagBulk)
	for _, key := range [...][]byte{e.Key, e.Bulk.End} {
		dst = append(binary.AppendUvarint(dst, uint64(len(key))), key...)
	}
	return binary.AppendUvarint(binary.AppendUvarint(dst, uint64(e.Bulk.Count)), uint64(e.Bulk.Lease))
}

func appendEffect(dst []byte, e *mvcc.Effect) []byte {
	if e.Bulk != nil {
		return appendBulkDelete(dst, e)
	}
	var flags byte
	if e.Tombstone {
		flags = flagTombstone
	} else {
		if e.Create != 0 {
			flags |= flagCreate
		}
		if e.Lease != 0 {
			flags |= flagLease
		}
	}
	if e.Detach != 0 {
		flags |= flagDetach
	}
	if e.Ended != nil {
		flags |= flagEnded
	}
	if e.Gap {
		flags |= flagGap
	}
	dst = append(dst, flags)
	dst = binary.AppendUvarint(dst, uint64(len(e.Key)))
	dst = append(dst, e.Key...)
	if flags&flagDetach != 0 {
		dst = binary.AppendUvarint(dst, uint64(e.Detach))
	}
	if e.Tombstone {
		if p := e.Ended; p != nil {
			for _, n := range [...]int64{p.Sub, p.Create, p.Version, p.Lease, int64(len(p.Value))} {
				dst = binary.AppendUvarint(dst, uint64(n))
			}
			dst = append(dst, p.Value...)
		}
		return dst
	}
	if flags&flagCreate != 0 {
		dst = binary.AppendUvarint(dst, uint64(e.Create))
	}
	dst = binary.AppendUvarint(dst, uint64(e.Version))
	if flags&flagLease != 0 {
		dst = binary.AppendUvarint(dst, uint64(e.Lease))
	}
	dst = binary.AppendUvarint(dst, uint64(len(e.Value)))
	return append(dst, e.Value...)
}

// Decode parses cmd into b, and reuses the slices of b. The decoded keys and values point into cmd,
// unless it is compressed.
//
// If Decode succeeds, the revisions are positive and strictly increasing, and no key is empty.
func (b *Batch) Decode(cmd []byte) error {
	b.Txns, b.effects, b.subs = b.Txns[:0], b.effects[:0], b.subs[:0]
	bulk := HasBulkDeletes(cmd)
	if bulk {
		cmd = cmd[1:]
	} else if isCompressed(cmd) {
		var err error
		if cmd, err = decompress(cmd); err != nil {
			return err
		}
	}
	if !IsBatch(cmd) || cmd[0] > Version4 {
		return fmt.Errorf("%w: unknown version", ErrMalformed)
	}
	cmd, err := b.decodeRuns(cmd)
	if err != nil {
		return err
	}
	commits := cmd[0] == Version2
	b.History = cmd[0] == Version3
	d := decoder{rest: cmd[1:], gaps: b.History, bulk: bulk}
	b.Epoch = d.uvarint()
	b.Seq = d.uvarint()
	txns := d.count(minTxnSize)
	expected := min(txns, maxPreallocated)
	b.Txns, b.effects = slices.Grow(b.Txns, expected), slices.Grow(b.effects, expected)
	if b.History {
		b.subs = slices.Grow(b.subs, expected)
	}
	last := int64(0)
	for range txns {
		step := d.uvarint()
		if step == 0 || step > uint64(math.MaxInt64-last) {
			d.fail("revision out of order")
		}
		last += int64(step)
		n := d.count(minEffectSize)
		var record []byte
		if commits {
			if record = d.bytes(); len(record) == 0 {
				record = nil
			}
		}
		if d.err != nil {
			break
		}
		first := len(b.effects)
		for range n {
			b.effects = append(b.effects, d.effect())
			if record != nil || b.History {
				b.subs = append(b.subs, d.int64())
			}
		}
		// A later append may reallocate b.effects, which would leave Effects pointing to the old
		// array. So only the length of Effects matters here. Decode sets the final slices after the
		// loop.
		b.Txns = append(b.Txns, Txn{Revision: last, Effects: b.effects[first:], Record: record})
	}
	if d.err == nil && len(d.rest) > 0 {
		d.fail("bytes left over")
	}
	if d.err == nil && !b.nameWriters() {
		d.fail("writers of other transactions")
	}
	if d.err != nil {
		return d.err
	}
	at, sub := 0, 0
	for i := range b.Txns {
		t := &b.Txns[i]
		n := len(t.Effects)
		t.Effects = b.effects[at : at+n : at+n]
		at += n
		if t.Record != nil || b.History {
			t.Subs = b.subs[sub : sub+n : sub+n]
			sub += n
		}
	}
	return nil
}

// Forget clears the batch's references and keeps its slices for reuse.
func (b *Batch) Forget() {
	clear(b.Txns)
	clear(b.effects)
	clear(b.runs)
	b.Txns, b.effects, b.subs, b.runs = b.Txns[:0], b.effects[:0], b.subs[:0], b.runs[:0]
}

// decoder parses a command. After the first error it returns zeros.
type decoder struct {
	rest []byte
	// gaps and bulk say which optional effect flags this batch may contain. gaps allows flagGap,
	// which marks missing history. bulk allows flagBulk, which marks a bulk delete.
	gaps, bulk bool
	err        error
}

func (d *decoder) fail(what string) {
	if d.err == nil {
		d.err = fmt.Errorf("%w: %s", ErrMalformed, what)
	}
	d.rest = nil
}

func (d *decoder) uvarint() uint64 {
	v, n := binary.Uvarint(d.rest)
	if n <= 0 {
		d.fail("bad number")
		return 0
	}
	d.rest = d.rest[n:]
	return v
}

func (d *decoder) int64() int64 {
	v := d.uvarint()
	if v > math.MaxInt64 {
		d.fail("number too large")
		return 0
	}
	return int64(v)
}

// count reads the number of elements in a list. size is the minimum encoded size of an element.
// Decoding fails if the remaining input is too short for that many elements.
func (d *decoder) count(size int) int {
	n := d.uvarint()
	if n > uint64(len(d.rest)/size) {
		d.fail("more elements than bytes")
		return 0
	}
	return int(n)
}

func (d *decoder) bytes() []byte {
	n := d.uvarint()
	if n > uint64(len(d.rest)) {
		d.fail("longer than the command")
		return nil
	}
	b := d.rest[:n:n]
	d.rest = d.rest[n:]
	return b
}

func (d *decoder) bulkDelete() mvcc.Effect {
	e := mvcc.Effect{Key: d.bytes(), Tombstone: true}
	e.Bulk = &mvcc.BulkDelete{End: d.bytes(), Count: d.int64(), Lease: int64(d.uvarint())}
	if len(e.Key) == 0 || e.BulkSpan().Empty() || e.Bulk.Count == 0 {
		d.fail("empty bulk delete")
	}
	return e
}

func (d *decoder) effect() (e mvcc.Effect) {
	if len(d.rest) == 0 {
		d.fail("effect is missing")
		return e
	}
	flags := d.rest[0]
	d.rest = d.rest[1:]
	if d.bulk && flags == flagTombstone|flagBulk {
		return d.bulkDelete()
	}
	if d.gaps {
		e.Gap = flags&flagGap != 0
		flags &^= flagGap
	}
	if flags&^flagsKnown != 0 || (flags&flagTombstone != 0 && flags&^(flagDetach|flagEnded) != flagTombstone) ||
		flags&(flagTombstone|flagEnded) == flagEnded {
		d.fail("unknown flags")
		return e
	}
	if e.Key = d.bytes(); len(e.Key) == 0 {
		d.fail("empty key")
		return e
	}
	if flags&flagDetach != 0 {
		if e.Detach = int64(d.uvarint()); e.Detach == 0 {
			d.fail("zero lease")
		}
	}
	if flags&flagTombstone != 0 {
		e.Tombstone = true
		if flags&flagEnded != 0 {
			e.Ended = &mvcc.Put{Sub: d.int64(), Create: d.int64(), Version: d.int64(), Lease: int64(d.uvarint()), Value: d.bytes()}
		}
		return e
	}
	if flags&flagCreate != 0 {
		if e.Create = d.int64(); e.Create == 0 {
			d.fail("zero creation revision")
		}
	}
	e.Version = d.int64()
	if flags&flagLease != 0 {
		if e.Lease = int64(d.uvarint()); e.Lease == 0 {
			d.fail("zero lease")
		}
	}
	e.Value = d.bytes()
	return e
}
