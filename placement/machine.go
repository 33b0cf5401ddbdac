package placement

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Machine is the on-disk state machine of one placement replica. Raft calls its methods one at a
// time, except that SaveSnapshot may run concurrently with the others.
type Machine struct {
	open func() (clusterstate.Storage, error)
	// publish is called with a new view of the state after each write to storage. It must not block
	// or call raft.
	publish func(*clusterstate.View)
	// markDir, if set, records a compatibility level in the data directory. It is called before any
	// data that requires that level is written.
	markDir func(version.Level) error

	storage clusterstate.Storage
	state   *clusterstate.State
	view    *clusterstate.View
	closed  bool
}

// NewMachine returns a state machine. The storage is not opened until Open is called.
func NewMachine(open func() (clusterstate.Storage, error), publish func(*clusterstate.View)) *Machine {
	return &Machine{open: open, publish: publish}
}

// Open loads the state and returns the index up to which it is applied.
func (m *Machine) Open(<-chan struct{}) (uint64, error) {
	st, err := m.open()
	if err != nil {
		return 0, fmt.Errorf("open placement storage: %w", err)
	}
	state, err := clusterstate.LoadState(st)
	if err != nil {
		return 0, errors.Join(err, st.Close())
	}
	if err := m.markDirFor(state); err != nil {
		return 0, errors.Join(err, st.Close())
	}
	m.storage, m.state = st, state
	m.publishView(st.AppliedIndex())
	return st.AppliedIndex(), nil
}

// markDirFor records the state's compatibility level in the member's data directory. All members
// record a level before the cluster rises to it, so this matters only for a disk that was restored
// from an older image.
func (m *Machine) markDirFor(s *clusterstate.State) error {
	if m.markDir == nil || s.Level == version.Level0 {
		return nil
	}
	if err := m.markDir(s.Level); err != nil {
		return fmt.Errorf("mark the data directory with level %d: %w", s.Level, err)
	}
	return nil
}

// publishView builds an immutable snapshot (view) of the current state and passes it to m.publish.
func (m *Machine) publishView(index uint64) {
	m.view = m.state.View(m.view, index)
	m.publish(m.view)
}

// Apply applies entries in order and fills in their results. An error means that
// the member must stop.
func (m *Machine) Apply(entries []multiraft.Entry) error {
	if m.closed {
		return errors.New("placement machine is closed")
	}
	if len(entries) == 0 {
		return nil
	}
	for i := range entries {
		e := &entries[i]
		res, err := m.applyOne(e.Cmd)
		if err != nil {
			return fmt.Errorf("placement entry %d: %w", e.Index, err)
		}
		data, err := proto.Marshal(res)
		if err != nil {
			return fmt.Errorf("encode result of placement entry %d: %w", e.Index, err)
		}
		e.Result, e.Data = uint64(res.Rejection), data
		if err := clusterstate.AssertState(m.state); err != nil {
			return fmt.Errorf("placement entry %d broke an invariant: %w", e.Index, err)
		}
	}
	if m.state.Level != m.view.Level() {
		if err := m.markDirFor(m.state); err != nil {
			return err
		}
	}
	index := entries[len(entries)-1].Index
	changes, err := m.state.TakeChanges()
	if err != nil {
		return err
	}
	if err := m.storage.Write(index, changes); err != nil {
		return fmt.Errorf("write placement records up to entry %d: %w", index, err)
	}
	m.publishView(index)
	return nil
}

// applyOne decodes and applies one command. Undecodable bytes are treated as a rejected command,
// because an error would stop every replica each time it replays the entry. A command from a newer
// build that this build does not understand does return an error, so that the replica stops instead
// of diverging.
func (m *Machine) applyOne(cmd []byte) (*kvdpb.PlacementResult, error) {
	c := &kvdpb.PlacementCommand{}
	if err := proto.Unmarshal(cmd, c); err != nil {
		return m.state.Apply(&kvdpb.PlacementCommand{}), nil
	}
	if err := clusterstate.Understood(c); err != nil {
		return nil, err
	}
	return m.state.Apply(c), nil
}

// Sync makes everything applied durable.
func (m *Machine) Sync() error { return m.storage.Sync() }

// SyncInBackground is like Sync, but may run concurrently with the other methods.
func (m *Machine) SyncInBackground() error { return m.storage.Sync() }

// Close closes the storage. Closing twice does nothing.
func (m *Machine) Close() error {
	if m.storage == nil || m.closed {
		return nil
	}
	m.closed = true
	return m.storage.Close()
}

// snapshotLimit is the maximum size of the state in a snapshot, in bytes. It is ample for 100,000
// shards.
const snapshotLimit = 256 << 20

// snapshotMagic is the first field of a snapshot. It is followed by the applied index, the length
// of the state, the state, and a checksum of all preceding bytes.
const snapshotMagic = "kvdplc01"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// PrepareSnapshot encodes the whole state in memory, for SaveSnapshot to write. The state is small,
// because it holds no key-value data.
func (m *Machine) PrepareSnapshot() (any, error) {
	state, err := proto.MarshalOptions{Deterministic: true}.Marshal(m.state.Proto())
	if err != nil {
		return nil, fmt.Errorf("encode placement state: %w", err)
	}
	if len(state) > snapshotLimit {
		return nil, fmt.Errorf("placement state of %d bytes is too large for a snapshot", len(state))
	}
	buf := make([]byte, 0, len(state)+len(snapshotMagic)+20)
	buf = append(buf, snapshotMagic...)
	buf = binary.BigEndian.AppendUint64(buf, m.view.Index)
	buf = binary.BigEndian.AppendUint64(buf, uint64(len(state)))
	buf = append(buf, state...)
	return binary.BigEndian.AppendUint32(buf, crc32.Checksum(buf, castagnoli)), nil
}

// SaveSnapshot writes what PrepareSnapshot captured.
func (m *Machine) SaveSnapshot(captured any, w io.Writer, _ <-chan struct{}) error {
	snapshot, ok := captured.([]byte)
	if !ok {
		return fmt.Errorf("placement snapshot is a %T", captured)
	}
	if _, err := w.Write(snapshot); err != nil {
		return fmt.Errorf("write placement snapshot: %w", err)
	}
	return nil
}

// RecoverFromSnapshot durably replaces the whole state with a snapshot.
func (m *Machine) RecoverFromSnapshot(r io.Reader, _ <-chan struct{}) error {
	index, state, err := readSnapshot(r)
	if err != nil {
		return fmt.Errorf("read placement snapshot: %w", err)
	}
	if index < m.storage.AppliedIndex() {
		return fmt.Errorf("placement snapshot of entry %d is behind entry %d", index, m.storage.AppliedIndex())
	}
	if err := m.markDirFor(state); err != nil {
		return err
	}
	if err := Install(m.storage, state, index); err != nil {
		return err
	}
	m.state = state
	m.view = nil
	m.publishView(index)
	return nil
}

// Install durably replaces the contents of a replica's storage with the state at a Raft index.
func Install(st clusterstate.Storage, state *clusterstate.State, index uint64) error {
	var gone []clusterstate.Record
	err := st.Scan(func(name, _ []byte) error {
		gone = append(gone, clusterstate.Record{Name: append([]byte(nil), name...)})
		return nil
	})
	if err != nil {
		return fmt.Errorf("list placement records: %w", err)
	}
	state.MarkAll()
	changes, err := state.TakeChanges()
	if err != nil {
		return err
	}
	if err := st.Write(index, append(gone, changes...)); err != nil {
		return fmt.Errorf("write placement snapshot: %w", err)
	}
	if err := st.Sync(); err != nil {
		return fmt.Errorf("sync placement snapshot: %w", err)
	}
	return nil
}

func readSnapshot(r io.Reader) (index uint64, state *clusterstate.State, err error) {
	sum := crc32.New(castagnoli)
	in := io.TeeReader(r, sum)
	var head [len(snapshotMagic) + 16]byte
	if _, err := io.ReadFull(in, head[:]); err != nil {
		return 0, nil, fmt.Errorf("header: %w", err)
	}
	if string(head[:len(snapshotMagic)]) != snapshotMagic {
		return 0, nil, errors.New("not a placement snapshot")
	}
	index = binary.BigEndian.Uint64(head[len(snapshotMagic):])
	size := binary.BigEndian.Uint64(head[len(snapshotMagic)+8:])
	if size > snapshotLimit {
		return 0, nil, fmt.Errorf("state of %d bytes is too large", size)
	}
	// Do not trust the header's size. Allocate only for the bytes that arrive.
	body, err := io.ReadAll(io.LimitReader(in, int64(size)))
	if err != nil || uint64(len(body)) != size {
		return 0, nil, fmt.Errorf("state: %d of %d bytes: %w", len(body), size, errors.Join(err, io.ErrUnexpectedEOF))
	}
	want := sum.Sum32()
	var tail [4]byte
	if _, err := io.ReadFull(r, tail[:]); err != nil {
		return 0, nil, fmt.Errorf("checksum: %w", err)
	}
	if binary.BigEndian.Uint32(tail[:]) != want {
		return 0, nil, errors.New("checksum mismatch")
	}
	p := &kvdpb.PlacementState{}
	if err := proto.Unmarshal(body, p); err != nil {
		return 0, nil, fmt.Errorf("decode: %w", err)
	}
	state, err = clusterstate.StateFromProto(p)
	return index, state, err
}
