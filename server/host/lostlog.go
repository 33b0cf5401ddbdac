package host

import (
	"errors"
	"fmt"
	"strings"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/server/joining"
)

// A member's Raft log records its votes and the writes that it has acknowledged. With a missing or
// outdated log, the member could vote twice or bring back old data, so it refuses to start.

// explain adds advice for the operator to an error about a lost or corrupt Raft log, or about an
// outdated data directory.
func (h *Host) explain(err error) error {
	if errors.Is(err, peer.ErrOutlived) {
		return fmt.Errorf("%w. This directory does not match the other members' data and cannot rejoin them. "+
			"Keep it until the cluster is healthy. Start the member on its newest data directory if that exists; "+
			"if the cluster has no quorum, follow docs/recovery.md#restore-from-volume-snapshots; %s", err, h.replaceAdvice())
	}
	if !errors.Is(err, multiraft.ErrLogLost) && !errors.Is(err, multiraft.ErrLogCorrupt) {
		return err
	}
	var advice []string
	if errors.Is(err, multiraft.ErrLogLost) {
		where := "if its directory was moved or is not mounted, restore it and start again"
		if h.Config.WALDir != "" {
			where = fmt.Sprintf("if --wal-dir %s is not mounted or is the wrong directory, mount the correct one and start again",
				h.Config.WALDir)
		}
		advice = append(advice, where)
	}
	storedPeers, known := h.storedPeers()
	if storedPeers > 0 || !known {
		advice = append(advice, h.replaceAdvice())
	}
	if storedPeers == 0 {
		advice = append(advice, fmt.Sprintf("if this is the only member, restore the whole data directory from a copy, "+
			"or restore a snapshot into a new directory (kvctl snapshot restore FILE --name %s --data-dir NEW ...)", h.Config.Name))
	}
	return fmt.Errorf(
		"%w. The member cannot start safely, because only its raft log records its votes and the writes that it acknowledged: %s",
		err, strings.Join(advice, "; "))
}

// replaceAdvice explains how to replace this member.
func (h *Host) replaceAdvice() string {
	flags := "an empty --data-dir"
	if h.Config.WALDir != "" {
		flags += " and --wal-dir"
	}
	return fmt.Sprintf("if other members are running, replace this member: kvctl member remove %x, "+
		"then kvctl member add %s --peer-urls=%s, then start it with %s and --initial-cluster-state existing",
		h.Identity.Member, h.Config.Name, strings.Join(h.Config.AdvertisePeerURLs.StringSlice(), ","), flags)
}

// storedPeers counts the other members in the local copy of the cluster state.
func (h *Host) storedPeers() (n int, known bool) {
	if h.Roster.hostCluster.Load() != nil {
		if v := h.Roster.view(); v.Initialized() {
			return len(v.Members) - 1, true
		}
		return 0, false
	}
	dir := h.Dir.Join(joining.PlacementDir)
	if there, err := joining.Exists(dir); err != nil || !there || h.Engine == nil {
		return 0, false
	}
	store, err := h.Engine.Open(dir)
	if err != nil {
		return 0, false
	}
	defer func() { h.LogError("close the store of the placement group", store.Close()) }()
	stored, err := placement.Foresee(placement.NewStorage(store), func(uint64, func([]byte) error) error { return nil })
	if err != nil || !stored.Initialized {
		return 0, false
	}
	return len(stored.Members) - 1, true
}
