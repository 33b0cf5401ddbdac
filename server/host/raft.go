package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/server/recovery/forcenew"
)

// logConfig returns the part of the Raft configuration that locates and identifies the log.
func (h *Host) logConfig() multiraft.Config {
	return multiraft.Config{
		Dir: h.Dir.Join(joining.RaftDir), WALDir: h.Disks.wal, Used: h.Identity.LogUsed,
		MemberID: h.Identity.Member, DeploymentID: h.Identity.Cluster,
		FS: h.Disks.logFS(h.Descriptors), LogMemtableBytes: h.Disks.logMemtableBytes(),
		OnFatal: h.Fail, Logger: h.Log.Named("raft"),
	}
}

func (h *Host) openRaft(context.Context) (err error) {
	cfg := h.logConfig()
	h.Disks.LastWrite.at = multiraft.LastWrite(cfg.Dir, cfg.WALDir)
	cfg.Mesh, cfg.Level, cfg.UnsafeNoFsync = h.Mesh, h.Dir.Level, h.Config.UnsafeNoFsync
	cfg.Heartbeat, cfg.Election, cfg.PreVote = h.Config.HeartbeatInterval, h.Config.ElectionTimeout, h.Config.PreVote
	cfg.SnapshotEntries, cfg.CompactionOverhead = h.Config.SnapshotCount, h.Config.SnapshotCatchUpEntries
	if h.Disks.wal == "" { // the log competes with the stores for space
		cfg.MaxSnapshotBytes = space.MemtableShare(h.Disks.Dirs[0], math.MaxInt64)
	}
	cfg.Home, cfg.OnLeader, cfg.OnReplica = h.residents.home, h.residents.onLeader, h.residents.onReplica
	cfg.AwaitSnapshotSpace, cfg.AwaitSpace = h.Disks.awaitStartupSpace, h.Disks.awaitSpace
	cfg.OpenLogTables, cfg.AwaitDescriptor = h.Descriptors.LogTables, h.Descriptors.Crowded
	cfg.Paused = func(group uint64) bool { return h.Disks.Health.Replica(group).Paused }
	cfg.MustVote = func(group uint64) bool { return h.Disks.Health.Replica(group).MustVote }
	cfg.Disks, cfg.CopyRate, cfg.Joined = h.disksForCopies, h.copyRate, h.Roster.Confirmed()
	files, err := h.newFileWatch(cfg)
	if err != nil {
		return fmt.Errorf("open raft log: %w", err)
	}
	cfg.FS = files.log
	if h.Disks.stores != nil {
		cfg.StoreStall = h.Disks.stores.Stall
	}
	if h.Raft, err = multiraft.NewHost(cfg); err != nil {
		return h.explain(fmt.Errorf("open raft log: %w", err))
	}
	h.OnClose(h.Raft.Close)
	h.Engine.YieldDisk(h.Raft.DiskCongested)
	h.Go(files.run)
	h.OnClose(h.Disks.stopWaiting)
	return nil
}

// Disk returns this host's data, for a recovery. It is valid until the host closes.
func (h *Host) Disk() *forcenew.Disk { return h.diskWith(h.Raft.Logs()) }

func (h *Host) diskWith(logs *multiraft.Logs) *forcenew.Disk {
	return &forcenew.Disk{Dir: h.Dir.Join(), Member: h.Identity.Member, Engine: h.Engine, Logs: logs}
}

// installRecovery carries out a recovery that the surviving members have committed, if there is
// one.
func (h *Host) installRecovery(context.Context) error {
	order, err := forcenew.ReadOrder(h.Dir.Join(), forcenew.Committed)
	if order == nil {
		return err
	}
	logs, err := multiraft.OpenLogs(h.logConfig())
	if logs == nil {
		return h.explain(fmt.Errorf("open raft log: %w", cmp.Or(err, multiraft.ErrLogLost)))
	}
	if err := errors.Join(h.diskWith(logs).Install(order), logs.Close()); err != nil {
		return fmt.Errorf("install the recovery: %w", err)
	}
	h.Log.Warn("recovered from the loss of members, which can never rejoin", zap.String("lost", forcenew.Names(order.Plan.Lost, ",")))
	return nil
}

// forceNewCluster carries out --force-new-cluster, if it is set.
func (h *Host) forceNewCluster(ctx context.Context) error {
	if !h.Config.ForceNewCluster {
		return nil
	}
	logs, err := multiraft.OpenLogs(h.logConfig())
	switch {
	case err != nil:
		err = h.explain(fmt.Errorf("open raft log: %w", err))
	case logs == nil:
		h.Log.Info("--force-new-cluster: there is no existing cluster in this data directory")
	default:
		disk := h.diskWith(logs)
		if err = forcenew.Run(ctx, forcenew.Config{Flags: h.Config, Identity: h.Identity, Disk: disk, Logger: h.Log}); err == nil {
			err = disk.Discard() // the other survivors of an unfinished recovery are removed now
		}
		err = errors.Join(err, logs.Close())
	}
	if errors.Is(err, multiraft.ErrUnrecovered) {
		err = fmt.Errorf("%w: start this member briefly without the flag so that it installs the snapshot, "+
			"then force the new cluster again", err)
	}
	if err != nil {
		return fmt.Errorf("--force-new-cluster: %w; nothing was changed", err)
	}
	return h.Runs.Renew()
}
