package clusterstate

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Hash returns a checksum of the whole replicated state. Fields with zero values are left out, so a
// build that adds a field computes the same checksum until the field is used.
func (v *View) Hash() (uint64, error) {
	sum := sha256.New()
	add := func(m proto.Message) error {
		b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
		if err != nil {
			return fmt.Errorf("encode the placement state: %w", err)
		}
		sum.Write(binary.AppendUvarint(nil, uint64(len(b))))
		sum.Write(b)
		return nil
	}
	err := add(&kvdpb.PlacementState{
		ClusterId: v.ClusterID, Version: v.Map.version, Level: uint32(v.level), Members: v.Members, Departing: v.Departing,
		Dead: slices.Sorted(maps.Keys(v.dead)), Removed: v.RemovedMembers(), NextShard: v.nextShard, NextReplica: v.ReplicaID,
		WindowEnd: v.WindowEnd, CompactRevision: v.CompactRevision, Ownership: v.Ownership.Proto(), Released: v.Released,
		Auth: withoutErrorTexts(v.Auth.Proto()), Alarms: v.Alarms, Downgrade: v.Downgrade, Settings: v.Settings, SettingsVersion: v.SettingsVersion,
		Standby: v.standby, Origin: v.origin, Rollback: v.rollback, HistoryFloor: v.historyFloor, Times: v.times.blocks, Backup: v.backup,
		Limits: v.limits, Tenants: v.tenants, LastTenant: v.lastTenant, UsedTenantPorts: v.usedPorts, LastRecovery: v.lastRecovery,
		ReplicasLimited: v.ReplicasLimited, ReplicasScale: v.replicasScale, MergedEntries: v.MergedEntries, Incarnation: v.Incarnation,
		BaseTerm: v.BaseTerm,
	})
	for _, id := range slices.Sorted(maps.Keys(v.Map.byID)) {
		if err != nil {
			break
		}
		err = add(v.Map.byID[id])
	}
	return binary.BigEndian.Uint64(sum.Sum(nil)), err
}

// withoutErrorTexts prepares the auth state for hashing. The state records the error messages of
// recently rejected commands, and this function replaces them with a constant. The messages come
// from etcd's Go module, so they may differ between builds.
func withoutErrorTexts(s *kvdpb.AuthState) *kvdpb.AuthState {
	s.Recent = slices.Clone(s.Recent)
	for i, o := range s.Recent {
		if o.Refusal != "" {
			s.Recent[i] = &kvdpb.AuthOutcome{Id: o.Id, Refusal: "refused"}
		}
	}
	return s
}
