package command

import (
	"bytes"
	"encoding/binary"
	"fmt"
)

// run is a sequence of consecutive transactions that the same client (writer) sent.
type run struct {
	txns   int
	writer []byte
}

// minRunSize is the minimum encoded size of a [run], a sequence of transactions from one client.
const minRunSize = 2

// findRuns groups consecutive transactions with the same Writer into b.runs. It leaves b.runs empty
// if no transaction has a Writer.
func (b *Batch) findRuns() {
	b.runs = b.runs[:0]
	known := false
	for i := range b.Txns {
		writer := b.Txns[i].Writer
		known = known || len(writer) > 0
		if n := len(b.runs); n > 0 && bytes.Equal(b.runs[n-1].writer, writer) {
			b.runs[n-1].txns++
			continue
		}
		b.runs = append(b.runs, run{txns: 1, writer: writer})
	}
	if !known {
		b.runs = b.runs[:0]
	}
}

// runsSize returns an upper bound on the encoded size of runs, the list of the clients that sent a
// batch's transactions.
func runsSize(runs []run) int {
	size := 1 + binary.MaxVarintLen64
	for i := range runs {
		size += 2*binary.MaxVarintLen64 + len(runs[i].writer)
	}
	return size
}

// appendRuns appends the prefix that records which client sent each transaction of a batch: the
// byte Version4, followed by the run-length encoded list of clients. It appends nothing if runs is
// empty.
func appendRuns(dst []byte, runs []run) []byte {
	if len(runs) == 0 {
		return dst
	}
	dst = append(dst, Version4)
	dst = binary.AppendUvarint(dst, uint64(len(runs)))
	for _, r := range runs {
		dst = binary.AppendUvarint(dst, uint64(r.txns))
		dst = binary.AppendUvarint(dst, uint64(len(r.writer)))
		dst = append(dst, r.writer...)
	}
	return dst
}

// decodeRuns decodes the optional prefix of a batch that records which client sent each
// transaction. It stores the result in b.runs, and returns the rest of cmd.
func (b *Batch) decodeRuns(cmd []byte) (rest []byte, err error) {
	b.runs = b.runs[:0]
	if cmd[0] != Version4 {
		return cmd, nil
	}
	d := decoder{rest: cmd[1:]}
	for range d.count(minRunSize) {
		b.runs = append(b.runs, run{txns: int(d.uvarint()), writer: d.bytes()})
	}
	if d.err == nil && (!IsBatch(d.rest) || d.rest[0] >= Version4) {
		return nil, fmt.Errorf("%w: unknown version behind the writers", ErrMalformed)
	}
	return d.rest, d.err
}

// nameWriters sets each transaction's Writer from the run-length encoded b.runs. It returns false
// if there are runs but they do not cover exactly the batch's transactions.
func (b *Batch) nameWriters() bool {
	at := 0
	for _, r := range b.runs {
		if r.txns < 1 || r.txns > len(b.Txns)-at {
			return false
		}
		if len(r.writer) > 0 {
			for i := range r.txns {
				b.Txns[at+i].Writer = r.writer
			}
		}
		at += r.txns
	}
	return len(b.runs) == 0 || at == len(b.Txns)
}
