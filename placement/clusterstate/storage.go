package clusterstate

import (
	"encoding/binary"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Storage keeps the records of one placement replica. One goroutine uses it.
type Storage interface {
	// AppliedIndex returns the raft index of the last write that is on disk.
	AppliedIndex() uint64
	// Scan calls fn for every record. The bytes are valid during the call.
	Scan(fn func(name, value []byte) error) error
	// Write stores the changes and the applied index atomically. They need not be durable before
	// Sync, but a crash must leave the storage exactly as it was after some Write.
	Write(applied uint64, changes []Record) error
	// Sync makes everything written durable. It may run concurrently with Write and Close.
	Sync() error
	Close() error
}

// Record is one write to a Storage: it stores Value under Name. A nil Value deletes the record.
type Record struct{ Name, Value []byte }

// RecordPrefix is the name prefix of all placement records among the local records of a store.
const RecordPrefix = "placement/"

// Names of the storage records. A record name consists of one of the kind prefixes below and an ID,
// encoded as eight big-endian bytes. Only metaName has no ID.
var metaName = []byte(RecordPrefix + "state")

const (
	memberKind = RecordPrefix + "member/"
	shardKind  = RecordPrefix + "shard/"
	DeadKind   = RecordPrefix + "dead/"
	// timesKind is the name prefix of the records that hold revision timestamps. The record's first
	// revision follows the prefix.
	timesKind = RecordPrefix + "times/"
)

// RecordName returns the name of the record that stores a member or shard.
func RecordName(kind string, id uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte(kind), id)
}

// parseName splits a record's name into kind and ID. ok is false if RecordName did not produce the
// name.
func parseName(name []byte) (kind string, id uint64, ok bool) {
	if len(name) < 8 {
		return "", 0, false
	}
	cut := len(name) - 8
	switch kind = string(name[:cut]); kind {
	case memberKind, shardKind, DeadKind, timesKind, tenantKind:
		return kind, binary.BigEndian.Uint64(name[cut:]), true
	}
	return "", 0, false
}

// LoadState reads a state from its records.
func LoadState(st Storage) (*State, error) {
	p := &kvdpb.PlacementState{}
	err := st.Scan(func(name, value []byte) error {
		if string(name) == string(metaName) {
			// Merge into p, to keep the members, shards and other lists that were already loaded
			// from their own records.
			return proto.UnmarshalOptions{Merge: true}.Unmarshal(value, p)
		}
		if known, err := loadAuth(p, name, value); known {
			return err
		}
		if known, err := loadLimit(p, name, value); known {
			return err
		}
		kind, id, ok := parseName(name)
		switch {
		case !ok:
			return fmt.Errorf("unknown record %q", name)
		case kind == memberKind:
			m := &kvdpb.Member{}
			if err := proto.Unmarshal(value, m); err != nil {
				return fmt.Errorf("record %q: %w", name, err)
			}
			p.Members = append(p.Members, m)
		case kind == shardKind:
			d := &kvdpb.Descriptor{}
			if err := proto.Unmarshal(value, d); err != nil {
				return fmt.Errorf("record %q: %w", name, err)
			}
			p.Shards = append(p.Shards, d)
		case kind == DeadKind:
			p.Dead = append(p.Dead, id)
		case kind == timesKind: // scanned in revision order
			t := &kvdpb.RevisionTimes{}
			if err := proto.Unmarshal(value, t); err != nil {
				return fmt.Errorf("record %q: %w", name, err)
			}
			p.Times = append(p.Times, t)
		case kind == tenantKind: // scanned in order of tenant number
			t := &kvdpb.Tenant{}
			if err := proto.Unmarshal(value, t); err != nil {
				return fmt.Errorf("record %q: %w", name, err)
			}
			p.Tenants = append(p.Tenants, t)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read placement records: %w", err)
	}
	return StateFromProto(p)
}

// TakeChanges returns the records that changed since the last call.
func (s *State) TakeChanges() ([]Record, error) {
	var out []Record
	add := func(name []byte, m proto.Message) error {
		value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
		if err != nil {
			return fmt.Errorf("encode placement record %q: %w", name, err)
		}
		// A message with only zero values encodes to no bytes. Keep Value non-nil, because nil
		// deletes.
		out = append(out, Record{name, append([]byte{}, value...)})
		return nil
	}
	if s.dirty.meta {
		if err := add(metaName, s.meta()); err != nil {
			return nil, err
		}
	}
	for id := range s.dirty.members {
		if s.Members[id] == nil {
			out = append(out, Record{Name: RecordName(memberKind, id)})
			continue
		}
		if err := add(RecordName(memberKind, id), s.Members[id]); err != nil {
			return nil, err
		}
	}
	for id := range s.dirty.shards {
		s.order.set[id] = struct{}{}
		d := s.Shards[id]
		if d == nil {
			out = append(out, Record{Name: RecordName(shardKind, id)})
			continue
		}
		if err := add(RecordName(shardKind, id), d); err != nil {
			return nil, err
		}
	}
	for id := range s.dirty.dead {
		out = append(out, Record{RecordName(DeadKind, id), []byte{1}})
	}
	for revision, t := range s.dirty.times {
		name := RecordName(timesKind, uint64(revision))
		if t == nil {
			out = append(out, Record{Name: name})
		} else if err := add(name, t); err != nil {
			return nil, err
		}
	}
	for _, take := range []func(func([]byte, proto.Message) error) ([]Record, error){s.takeLimits, s.takeTenants} {
		gone, err := take(add)
		if err != nil {
			return nil, err
		}
		out = append(out, gone...)
	}
	if err := s.takeAuth(add); err != nil {
		return nil, err
	}
	for _, name := range s.dirty.auth.gone(s.Auth) {
		out = append(out, Record{Name: name})
	}
	s.dirty.auth.clear()
	s.dirty.meta = false
	clear(s.dirty.members)
	clear(s.dirty.shards)
	clear(s.dirty.dead)
	clear(s.dirty.times)
	return out, nil
}

// MarkAll marks every record as changed, so that TakeChanges returns the whole state.
func (s *State) MarkAll() {
	s.dirty.meta = true
	s.dirty.auth.markAll(s.Auth)
	for id := range s.Members {
		s.dirty.members[id] = struct{}{}
	}
	for id := range s.Shards {
		s.dirty.shards[id] = struct{}{}
	}
	for id := range s.Dead {
		s.dirty.dead[id] = struct{}{}
	}
	for _, t := range s.times.blocks {
		s.dirty.times[t.Revision] = t
	}
	for _, l := range s.limits {
		s.dirty.limits[l.Name] = struct{}{}
	}
	for _, t := range s.tenants {
		s.dirty.tenants[t.Number] = struct{}{}
	}
}
