package etcddir

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/adopt/plan"
)

// leaseParts is the number of groups in which leases are compared.
const leaseParts = 256

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Fingerprint holds checksums of a directory, for comparing it with other members' directories.
// It needs 24 bytes for each row of the database, so that no comparison reads the file again.
type Fingerprint struct {
	plan.Data
	rows []rowSum
	// entries holds the checksums of the log entries from Data.First on.
	entries []uint32
}

// rowSum describes a row. The row survives a compaction at any revision below until.
type rowSum struct {
	revision, until int64
	sum             uint32
}

// Digest returns the checksums of the rows and log entries in a window. The window must come from
// f.Data.
func (f *Fingerprint) Digest(w plan.Window) plan.Digest {
	d := plan.Digest{Window: w}
	for _, row := range f.rows {
		if w.Compacted <= w.Revision && row.revision <= w.Revision && row.until > w.Compacted {
			d.Keys += uint64(row.sum)
		}
	}
	for i, sum := range f.entries {
		if index := f.First + uint64(i); w.First <= index && index <= w.Last {
			d.Log += uint64(sum)
		}
	}
	return d
}

// fingerprinter fills a Fingerprint while the database is read. A nil fingerprinter does nothing.
type fingerprinter struct {
	*Fingerprint
	// live holds the position in rows of each existing key's newest version.
	live *etcdfile.KeyMap[int]
	// logged holds the checksums of all puts in the log.
	logged map[uint32]bool
	buffer []byte
}

// fingerprint sets info.Fingerprint. The caller must pass all rows and leases to the result.
func (d *directory) fingerprint(info *Info) *fingerprinter {
	info.Fingerprint = &Fingerprint{}
	if len(info.Voters) == 1 {
		return nil // there is no member to compare with
	}
	f := &fingerprinter{Fingerprint: info.Fingerprint, live: etcdfile.NewKeyMap[int](), logged: map[uint32]bool{}}
	applied := d.db.ConsistentIndex
	f.Data = plan.Data{
		Applied: applied, Commit: max(applied, d.log.commit), First: applied + 1,
		Compacted: d.db.CompactRevision, Revision: max(d.db.CompactRevision, 1), Parts: map[string]plan.Part{},
	}
	for i, e := range d.log.trustedEntries(applied) {
		if i == 0 {
			f.First = e.index
		}
		f.entries = append(f.entries, e.trace.sum)
		if f.NextWrite == 0 && e.index > applied && e.trace.writes {
			f.NextWrite = e.index
		}
		if e.trace.compacts == f.Compacted && f.Compacted > 0 {
			f.CompactionLogged = true
		}
		for _, sum := range e.trace.puts {
			f.logged[sum] = true
		}
		for _, name := range e.trace.parts {
			f.Parts[name] = plan.Part{Changed: e.index}
		}
	}
	f.Parts[plan.Compaction] = plan.Part{Sum: uint64(f.Compacted), Changed: f.Parts[plan.Compaction].Changed}
	f.auth(&d.db.Auth)
	return f
}

// trustedEntries returns the entries, if they reach the database's index. It omits those that a
// snapshot from the leader has replaced.
func (l *raftLog) trustedEntries(applied uint64) []entry {
	if l.last().index < applied {
		return nil
	}
	s := l.snapshot()
	replaced := slices.IndexFunc(l.entries, func(e entry) bool { return e.index == s.index && e.term != s.term })
	return l.entries[replaced+1:]
}

func (f *fingerprinter) add(name string, sum uint32) {
	part := f.Parts[name]
	part.Sum += uint64(sum)
	f.Parts[name] = part
}

// auth omits the auth revision, which some releases of etcd 3.4 and 3.5 let drift apart.
func (f *fingerprinter) auth(a *etcdfile.Auth) {
	add := func(name string, fields ...any) {
		f.add(name, crc32.Checksum(fmt.Appendf(nil, "%#v", fields), castagnoli))
	}
	add(plan.Users, a.Enabled)
	for _, u := range a.Users {
		add(plan.Users, "user", u.Name, slices.Sorted(slices.Values(u.Roles)), u.Options.GetNoPassword())
		add(plan.Passwords, u.Name, u.Password)
	}
	for _, r := range a.Roles {
		add(plan.Users, "role", r.Name)
		for _, p := range r.KeyPermission {
			add(plan.Users, r.Name, int(p.PermType), string(p.Key), string(p.RangeEnd))
		}
	}
}

// lease omits the remaining TTL, which a member stores only with a flag or from etcd 3.6 on.
func (f *fingerprinter) lease(l etcdfile.Lease) error {
	if f != nil {
		f.add(leasePart(uint64(l.ID)), f.mix(0, l.ID, l.TTL))
	}
	return nil
}

func leasePart(id uint64) string { return fmt.Sprint(plan.Leases, "/", id%leaseParts) }

func (f *fingerprinter) row(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
	if f == nil {
		return nil
	}
	f.Revision = max(f.Revision, rev.Main)
	if len(kv.Key) == 0 {
		return nil
	}
	previous, existed := f.live.Get(kv.Key)
	if existed {
		f.rows[previous].until = rev.Main
	}
	keySum := crc32.Checksum(kv.Key, castagnoli)
	row, explained := rowSum{revision: rev.Main, until: rev.Main, sum: keySum}, existed || rev.Main <= f.Compacted
	if rev.Tombstone {
		f.live.Delete(kv.Key)
	} else {
		f.live.Set(kv.Key, len(f.rows))
		sum := putSum(keySum, kv.Value, uint64(kv.Lease))
		row.until, row.sum = math.MaxInt64, f.mix(sum, int64(len(kv.Key)), kv.Create, kv.Version)
		explained = f.logged[sum] || f.logged[keySum]
	}
	if !explained {
		f.Unlogged = rev.Main
	}
	row.sum = f.mix(row.sum, rev.Main, rev.Sub)
	f.rows = append(f.rows, row)
	return nil
}

// mix adds numbers to a checksum.
func (f *fingerprinter) mix(sum uint32, numbers ...int64) uint32 {
	f.buffer = f.buffer[:0]
	for _, n := range numbers {
		f.buffer = binary.BigEndian.AppendUint64(f.buffer, uint64(n))
	}
	return crc32.Update(sum, castagnoli, f.buffer)
}

// putSum returns a checksum that a put has both in the log and in the database.
func putSum(keySum uint32, value []byte, lease uint64) uint32 {
	return crc32.Update(keySum, castagnoli, value) + uint32(lease) + uint32(lease>>32) + 1
}

// trace is what a comparison needs of a log entry.
type trace struct {
	// sum is 0 if unrelated logs can have the same entry: it is empty, or from the bootstrap.
	sum uint32
	// puts holds the putSum of each put that the entry may perform. For a put that keeps the key's
	// value or lease, it holds the key's checksum.
	puts []uint32
	// parts names the parts of plan.Data that the entry may change.
	parts []string
	// compacts is the revision of a compaction, or 0.
	compacts int64
	// writes is true if the entry may change keys or parts.
	writes bool
}

// traceOf describes an entry and its InternalRaftRequest, if any. It reads single fields by their
// numbers, because decoding the whole log would take longer than reading it.
func traceOf(raw *raftpb.Entry, request []byte) (t trace) {
	if len(raw.Data) > 0 && raw.GetTerm() > 1 {
		t.sum = crc32.Update(uint32(raw.GetTerm()), castagnoli, raw.Data)
	}
	var txns [][]byte
	fields(request, func(field protowire.Number, message []byte, _ uint64) {
		switch field {
		case 4: // put
			t.addPut(message)
		case 5: // delete_range
			t.writes = true
		case 6: // txn
			txns = append(txns, message)
		case 7: // compaction
			t.parts, t.compacts = []string{plan.Compaction}, int64(numberField(message, 1))
		case 8: // lease_grant
			t.parts = []string{leasePart(numberField(message, 2))}
		case 9: // lease_revoke
			t.parts = []string{leasePart(numberField(message, 1))}
		case 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204: // the auth requests that write
			t.parts = []string{plan.Users, plan.Passwords}
		}
	})
	operation := func(field protowire.Number, message []byte, _ uint64) {
		switch field {
		case 2: // request_put
			t.addPut(message)
		case 3: // request_delete_range
			t.writes = true
		case 4: // request_txn
			txns = append(txns, message)
		}
	}
	for i := 0; i < len(txns); i++ {
		fields(txns[i], func(field protowire.Number, message []byte, _ uint64) {
			if field == 2 || field == 3 { // success and failure
				fields(message, operation)
			}
		})
	}
	t.writes = t.writes || len(t.puts) > 0 || len(t.parts) > 0
	return t
}

func (t *trace) addPut(request []byte) {
	var texts [7][]byte
	var numbers [7]uint64
	fields(request, func(field protowire.Number, text []byte, number uint64) {
		if int(field) < len(texts) {
			texts[field], numbers[field] = text, number
		}
	})
	const key, value, lease, ignoreValue, ignoreLease = 1, 2, 3, 5, 6
	sum := crc32.Checksum(texts[key], castagnoli)
	if numbers[ignoreValue] == 0 && numbers[ignoreLease] == 0 {
		sum = putSum(sum, texts[value], numbers[lease])
	}
	t.puts = append(t.puts, sum)
}

func numberField(message []byte, want protowire.Number) (value uint64) {
	fields(message, func(field protowire.Number, _ []byte, number uint64) {
		if field == want {
			value = number
		}
	})
	return value
}

func fields(message []byte, fn func(field protowire.Number, value []byte, number uint64)) {
	_ = eachField(message, fn) // the replay reports a malformed request
}
