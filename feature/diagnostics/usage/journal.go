package usage

import (
	"bufio"
	"bytes"
	"compress/flate"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"os"
	"time"
	"unique"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxRecord limits the size in bytes of a record in the file, both compressed and uncompressed.
	// Even with the longest keys, the record of one time interval needs only a tenth of this size.
	maxRecord = 1 << 20
	// maxAdded is how many records are appended before the file is rewritten. The rewrite drops the
	// time intervals that have since been merged into longer ones. A full history has about 800
	// intervals.
	maxAdded = 2000
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// journal stores the completed time intervals (steps) of the heat map in a file, one record each,
// oldest first. A record is a 4-byte length, a 4-byte checksum and a compressed kvdpb.HeatStep.
type journal struct {
	path string
	file *os.File
	// size is the offset of the next record. added counts the records since the last rewrite.
	size   int64
	added  int
	packer *flate.Writer
	// onError is called when a file operation fails, but only once for a series of consecutive
	// failures.
	onError func(error)
	failing bool
}

// Keep makes the recorder persist its history: Run loads the file at path, and appends each
// completed time interval to it. A missing or corrupt file is not an error. onError is called
// whenever writes start to fail.
func (r *heatMap) Keep(path string, onError func(error)) {
	r.journal = &journal{path: path, onError: onError}
}

// load restores the recorded history from the journal file.
func (r *heatMap) load() {
	past, err := r.journal.open(r.mu.since)
	r.journal.report(err)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.past = past
	for _, columns := range past {
		for _, c := range columns {
			if c.from.Before(r.mu.began) {
				r.mu.began = c.from
			}
		}
	}
}

// open reads the file, and truncates it at the first corrupt record.
func (j *journal) open(now time.Time) ([][]column, error) {
	past := make([][]column, len(tiers))
	var err error
	if j.file, err = os.OpenFile(j.path, os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return past, err
	}
	past = j.read(bufio.NewReader(j.file), past, now)
	return past, j.file.Truncate(j.size)
}

// read adds the file's time intervals to the given history, and stops at the first corrupt record.
// It skips intervals that end in the future, which can happen if the system clock was set back.
func (j *journal) read(from io.Reader, past [][]column, now time.Time) [][]column {
	for {
		step, length, err := readRecord(from)
		if err != nil || int(step.Tier) >= len(tiers) {
			return past
		}
		j.size += length
		j.added++
		c := column{from: time.Unix(0, step.From), to: time.Unix(0, step.To), pace: step.Pace}
		if c.to.After(now) || !c.to.After(c.from) {
			continue
		}
		for _, s := range step.Spots {
			one := spot{first: string(s.First), last: string(s.Last), reads: s.Reads, writes: s.Writes}
			for _, client := range s.Clients {
				one.clients = append(one.clients, share{
					client: unique.Make(Client{Address: client.Address, User: client.User}),
					reads:  float32(client.Traffic.GetReads()), writes: float32(client.Traffic.GetWrites()),
				})
			}
			c.spots = append(c.spots, one)
		}
		if tier := int(step.Tier); tier > 0 && len(past[tier]) < tiers[tier].keep {
			past[tier] = append(past[tier], c)
		} else if tier == 0 {
			past = advance(past, c)
		}
	}
}

// add appends a completed time interval to the file. After maxAdded appends, it instead rewrites
// the file from the full history (the parameter past).
func (j *journal) add(c column, past [][]column) {
	if j.file == nil || j.added >= maxAdded {
		j.report(j.rewrite(past))
		return
	}
	record := j.pack(c, 0)
	_, err := j.file.WriteAt(record, j.size)
	if err == nil {
		j.size += int64(len(record))
		j.added++
	}
	j.report(err)
}

// rewrite replaces the file with one that contains only the given time intervals.
func (j *journal) rewrite(past [][]column) error {
	j.close()
	var all []byte
	for tier := len(past) - 1; tier >= 0; tier-- {
		for _, c := range past[tier] {
			all = append(all, j.pack(c, tier)...)
		}
	}
	if err := diskutil.WriteAtomically(j.path, all); err != nil {
		return err
	}
	var err error
	j.file, err = os.OpenFile(j.path, os.O_WRONLY, 0)
	j.size, j.added = int64(len(all)), 0
	return err
}

func (j *journal) report(err error) {
	if err != nil && !j.failing {
		j.onError(err)
	}
	j.failing = err != nil
}

func (j *journal) close() {
	if j.file != nil {
		_ = j.file.Close() // a partial record is dropped by the next read
		j.file = nil
	}
}

// pack encodes a time interval as a record of the file.
func (j *journal) pack(c column, tier int) []byte {
	step := &kvdpb.HeatStep{From: c.from.UnixNano(), To: c.to.UnixNano(), Tier: uint32(tier), Pace: c.pace}
	for _, s := range c.spots {
		one := &kvdpb.HeatSpot{First: []byte(s.first), Last: []byte(s.last), Reads: s.reads, Writes: s.writes}
		for _, client := range s.clients {
			who := client.client.Value()
			one.Clients = append(one.Clients, &kvdpb.HeatClient{
				Address: who.Address, User: who.User, Traffic: &kvdpb.Traffic{Reads: float64(client.reads), Writes: float64(client.writes)},
			})
		}
		step.Spots = append(step.Spots, one)
	}
	// Marshaling our own message and writing to memory cannot fail.
	plain, _ := proto.Marshal(step)
	record := bytes.NewBuffer(make([]byte, 8, 1024))
	if j.packer == nil { // allocated on first use, because it is large
		j.packer, _ = flate.NewWriter(nil, flate.BestSpeed)
	}
	j.packer.Reset(record)
	_, _ = j.packer.Write(plain)
	_ = j.packer.Close()
	content := record.Bytes()[8:]
	binary.LittleEndian.PutUint32(record.Bytes(), uint32(len(content)))
	binary.LittleEndian.PutUint32(record.Bytes()[4:], crc32.Checksum(content, castagnoli))
	return record.Bytes()
}

var errCorrupt = errors.New("heat: a record is damaged")

func readRecord(from io.Reader) (step *kvdpb.HeatStep, size int64, err error) {
	var head [8]byte
	if _, err := io.ReadFull(from, head[:]); err != nil {
		return nil, 0, err
	}
	length := binary.LittleEndian.Uint32(head[:])
	if length > maxRecord {
		return nil, 0, errCorrupt
	}
	content := make([]byte, length)
	if _, err := io.ReadFull(from, content); err != nil {
		return nil, 0, err
	}
	if crc32.Checksum(content, castagnoli) != binary.LittleEndian.Uint32(head[4:]) {
		return nil, 0, errCorrupt
	}
	plain, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(content)), maxRecord))
	if err != nil {
		return nil, 0, err
	}
	step = &kvdpb.HeatStep{}
	return step, int64(len(head) + len(content)), proto.Unmarshal(plain, step)
}
