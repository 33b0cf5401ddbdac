package lineage

import (
	"encoding/binary"
	"errors"
)

// Tables and their changes are encoded as a sequence of histories, with big-endian integers:
//
//	member[8] synced[8] count[1] { start[8] id[4] joined[1] } ...
const (
	headerBytes = 8 + 8 + 1
	runBytes    = 8 + 4 + 1

	maxRuns    = 128
	maxMembers = 1024

	// MaxBytes is the size of the largest encoded table.
	MaxBytes = maxMembers * (headerBytes + maxRuns*runBytes)
)

var errMalformed = errors.New("lineage: malformed table")

func appendHistory(dst []byte, h history) []byte {
	dst = binary.BigEndian.AppendUint64(dst, h.member)
	dst = binary.BigEndian.AppendUint64(dst, h.synced)
	dst = append(dst, byte(len(h.runs)))
	for _, r := range h.runs {
		dst = binary.BigEndian.AppendUint64(dst, r.start)
		dst = append(binary.BigEndian.AppendUint32(dst, r.id), 0)
		if r.joined {
			dst[len(dst)-1] = 1
		}
	}
	return dst
}

// decoder decodes lineage tables and their changes. It reuses its memory, because changes arrive
// with most Raft messages.
type decoder struct {
	histories []history
	runs      []run
}

// decode parses an encoded table, or encoded changes of a table, into one history per member. The
// result is valid until the next call.
func (d *decoder) decode(b []byte) ([]history, error) {
	d.histories, d.runs = d.histories[:0], d.runs[:0]
	for len(b) > 0 {
		if len(b) < headerBytes || len(d.histories) == maxMembers {
			return nil, errMalformed
		}
		h, count := history{member: binary.BigEndian.Uint64(b), synced: binary.BigEndian.Uint64(b[8:])}, int(b[16])
		if b = b[headerBytes:]; count == 0 || count > maxRuns || len(b) < count*runBytes {
			return nil, errMalformed
		}
		for i := range count {
			r := run{start: binary.BigEndian.Uint64(b), id: binary.BigEndian.Uint32(b[8:]), joined: b[12] != 0}
			if r.start > h.synced || i > 0 && r.start <= d.runs[len(d.runs)-1].start {
				return nil, errMalformed
			}
			d.runs, b = append(d.runs, r), b[runBytes:]
		}
		h.runs = d.runs[len(d.runs)-count:]
		d.histories = append(d.histories, h)
	}
	return d.histories, nil
}
