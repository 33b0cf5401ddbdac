package etcddir

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

var errTorn = errors.New("the record is incomplete")

// position identifies a log entry.
type position struct{ term, index uint64 }

// raftLog is the content of a WAL. It is read record by record, because wal.ReadAll keeps all
// entries in memory, panics on invalid records, and ignores the files after a truncated one.
type raftLog struct {
	clusterID, memberID uint64
	// term and commit are the newest hard state.
	term, commit uint64
	// snapshots lists the recorded snapshots. Those above commit never took effect.
	snapshots []position
	// entries is the last run of consecutive entries.
	entries []entry
	// start is the index at which the first file that was read continued the log.
	start uint64
	// applied is the database's index. The writes up to it are not kept.
	applied uint64

	crc uint32
	// lastFile and end locate the end of the last valid record.
	lastFile string
	end      int64
	// hole is set by findHole.
	hole *hole
}

// readLog reads the WAL files that hold the entry at index from and all later ones.
func readLog(ctx context.Context, dir string, from, applied uint64) (*raftLog, error) {
	segments, err := listSegments(dir)
	if err != nil {
		return nil, err
	}
	first := 0
	for i, s := range segments {
		if s.index <= from {
			first = i
		}
	}
	l := &raftLog{start: segments[first].index, applied: applied}
	for i := first; i < len(segments); i++ {
		if i > first && segments[i].order != segments[i-1].order+1 {
			return nil, fmt.Errorf("the WAL has a gap: the file before %s is missing", segments[i].path)
		}
		err := l.readFile(ctx, segments[i].path)
		// A crash can tear the last record, which was then never synced. etcd discards it too.
		if torn := errors.Is(err, errTorn) && i == len(segments)-1; err != nil && !torn {
			return nil, fmt.Errorf("read %s at byte %d: %w", segments[i].path, l.end, err)
		}
	}
	if l.clusterID == 0 || l.memberID == 0 {
		return nil, fmt.Errorf("the WAL in %s is corrupt: it has no cluster ID and member ID", dir)
	}
	return l, nil
}

func (l *raftLog) readFile(ctx context.Context, path string) error {
	l.lastFile, l.end = path, 0
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // ignore the error: the file was only read
	decoder := wal.NewDecoder(fileutil.NewFileReader(f))
	decoder.UpdateCRC(l.crc)
	for record := new(walpb.Record); ctx.Err() == nil; l.crc, l.end = decoder.LastCRC(), decoder.LastOffset() {
		switch err := decoder.Decode(record); {
		case errors.Is(err, io.EOF) && l.end == 0:
			// etcd syncs a file's first records before it gives the file its name.
			return errors.New("the file has no records")
		case errors.Is(err, io.EOF):
			return nil
		case errors.Is(err, io.ErrUnexpectedEOF):
			return errTorn
		case err != nil:
			return err
		case record.GetType() != wal.CrcType:
			if err := l.add(record); err != nil {
				return err
			}
		case l.crc != 0 && record.GetCrc() != l.crc:
			return errors.New("the file does not continue the checksum of the previous file")
		default:
			decoder.UpdateCRC(record.GetCrc())
		}
	}
	return ctx.Err()
}

func (l *raftLog) add(record *walpb.Record) (err error) {
	switch record.GetType() {
	case wal.EntryType:
		var e raftpb.Entry
		if err = proto.Unmarshal(record.Data, &e); err == nil {
			err = l.append(&e)
		}
	case wal.StateType:
		var s raftpb.HardState
		err = proto.Unmarshal(record.Data, &s)
		l.term, l.commit = s.GetTerm(), s.GetCommit()
	case wal.SnapshotType:
		var s walpb.Snapshot
		err = proto.Unmarshal(record.Data, &s)
		l.snapshots = append(l.snapshots, position{s.GetTerm(), s.GetIndex()})
	case wal.MetadataType:
		var m pb.Metadata
		if err = proto.Unmarshal(record.Data, &m); err == nil && l.memberID != 0 && l.memberID != m.GetNodeID() {
			err = fmt.Errorf("the file belongs to member %x, and the previous file to member %x", m.GetNodeID(), l.memberID)
		}
		l.clusterID, l.memberID = m.GetClusterID(), m.GetNodeID()
	default:
		err = fmt.Errorf("unknown record type %d", record.GetType())
	}
	return err
}

// append adds an entry, which replaces the entries at its index and above. An index that skips
// entries starts a new run, as after a snapshot from the leader.
func (l *raftLog) append(raw *raftpb.Entry) error {
	e, err := parseEntry(raw)
	if err != nil {
		return fmt.Errorf("entry %d: %w", raw.GetIndex(), err)
	}
	e.trace = traceOf(raw, e.request)
	if e.index <= l.applied {
		e.request = nil
	}
	keep := uint64(0)
	if len(l.entries) > 0 && e.index >= l.entries[0].index && e.index-l.entries[0].index <= uint64(len(l.entries)) {
		keep = e.index - l.entries[0].index
	}
	l.entries = append(l.entries[:keep], e)
	return nil
}

// snapshot returns the newest snapshot that took effect.
func (l *raftLog) snapshot() (newest position) {
	for _, s := range l.snapshots {
		if s.index <= l.commit && s.index > newest.index {
			newest = s
		}
	}
	return newest
}

// last returns the end of the log. It first discards the entries that a snapshot has replaced.
func (l *raftLog) last() position {
	s := l.snapshot()
	if n := len(l.entries); n > 0 {
		if last := l.entries[n-1].position; last.index >= s.index && last.term >= s.term {
			return last
		}
	}
	l.entries = nil
	return s
}

// after returns all entries above an index, or an error if some are missing.
func (l *raftLog) after(index uint64) ([]entry, error) {
	last := l.last().index
	if max(last, index) < l.commit {
		return nil, fmt.Errorf("the WAL has a gap: it ends at entry %d, but entry %d is committed", last, l.commit)
	}
	if len(l.entries) == 0 && index+1 < l.start {
		return nil, fmt.Errorf("the WAL has a gap: entries %d to %d are missing", index+1, l.start-1)
	}
	if last <= index {
		return nil, nil
	}
	if held := uint64(len(l.entries)); last-index > held {
		return nil, fmt.Errorf("the WAL has a gap: entries %d to %d are missing", index+1, last-held)
	}
	return l.entries[uint64(len(l.entries))-(last-index):], nil
}

// checkEnd returns an error if the last file has data after its last valid record.
func (l *raftLog) checkEnd() error {
	f, err := os.Open(l.lastFile)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // ignore the error: the file was only read
	if _, err := f.Seek(l.end, io.SeekStart); err != nil {
		return err
	}
	for r := bufio.NewReaderSize(f, 1<<20); ; {
		switch b, err := r.ReadByte(); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case b != 0:
			return fmt.Errorf("%s is corrupt at byte %d: the database is newer than the last readable entry", l.lastFile, l.end)
		}
	}
}

// entry is a log entry. At most one of its parts is set.
type entry struct {
	position
	// request is an encoded InternalRaftRequest that the replay applies.
	request []byte
	// cluster is a request that changes the cluster version or a member's attributes.
	cluster *pb.InternalRaftRequest
	change  *raftpb.ConfChange
	v2      *v2Request
	// trace is set for every entry.
	trace trace
}

// The field numbers of InternalRaftRequest. etcd 3.7 no longer declares the first.
const (
	fieldV2             = 2
	fieldClusterVersion = 1300
	fieldMemberAttrs    = 1301
	fieldDowngradeInfo  = 1302
)

func parseEntry(raw *raftpb.Entry) (entry, error) {
	e := entry{position: position{raw.GetTerm(), raw.GetIndex()}}
	switch {
	case raw.GetType() == raftpb.EntryConfChange:
		e.change = &raftpb.ConfChange{}
		return e, proto.Unmarshal(raw.Data, e.change)
	case raw.GetType() != raftpb.EntryNormal:
		return e, fmt.Errorf("unsupported type %s", raw.GetType())
	}
	var v2 []byte
	var hasPath, aboutCluster bool
	err := eachField(raw.Data, func(field protowire.Number, value []byte, _ uint64) {
		switch field {
		case fieldV2:
			v2 = value
		case v2Path:
			hasPath = true
		case fieldClusterVersion, fieldMemberAttrs, fieldDowngradeInfo:
			aboutCluster = true
		}
	})
	switch {
	case err != nil:
	case v2 != nil && hasPath: // the entry itself is the v2 request, and the field is its method
		e.v2, err = parseV2Request(raw.Data)
	case v2 != nil:
		e.v2, err = parseV2Request(v2)
	case aboutCluster:
		e.cluster = &pb.InternalRaftRequest{}
		err = proto.Unmarshal(raw.Data, e.cluster)
	case len(raw.Data) > 0:
		e.request = raw.Data
	}
	return e, err
}

// eachField calls fn with the bytes or the number in each field of a protobuf message.
func eachField(message []byte, fn func(field protowire.Number, value []byte, number uint64)) error {
	for len(message) > 0 {
		field, kind, length := protowire.ConsumeField(message)
		if length < 0 {
			return protowire.ParseError(length)
		}
		_, _, tag := protowire.ConsumeTag(message)
		switch kind {
		case protowire.BytesType:
			value, _ := protowire.ConsumeBytes(message[tag:])
			fn(field, value, 0)
		case protowire.VarintType:
			number, _ := protowire.ConsumeVarint(message[tag:])
			fn(field, nil, number)
		}
		message = message[length:]
	}
	return nil
}
