package host

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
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
	return &forcenew.Disk{Dir: h.Dir.Join(), Member: h.Identity.Member, Engine: h.Engine, Logs: logs, Restored: h.Restored}
}

// withLogs calls fn with this host's data, before Raft starts. The logs are nil if there are none.
func (h *Host) withLogs(fn func(*forcenew.Disk) error) error {
	logs, err := multiraft.OpenLogs(h.logConfig())
	if err != nil {
		return h.explain(fmt.Errorf("open raft log: %w", err))
	}
	if logs == nil {
		return fn(h.diskWith(nil))
	}
	return errors.Join(fn(h.diskWith(logs)), logs.Close())
}

// installRecovery carries out a recovery that the surviving members have committed, if there is
// one.
func (h *Host) installRecovery(context.Context) error {
	order, err := forcenew.ReadOrder(h.Dir.Join(), forcenew.Committed)
	if order == nil {
		return err
	}
	return h.withLogs(func(disk *forcenew.Disk) error {
		if disk.Logs == nil {
			return h.explain(fmt.Errorf("open raft log: %w", multiraft.ErrLogLost))
		}
		if err := disk.Install(order); err != nil {
			return fmt.Errorf("install the recovery: %w", err)
		}
		if len(order.Plan.Lost) > 0 {
			h.Log.Warn("recovered from the loss of members, which can never rejoin", zap.String("lost", forcenew.Names(order.Plan.Lost, ",")))
		}
		return nil
	})
}

// prepareRestored lets a member that awaits a recovery know its peers and users.
func (h *Host) prepareRestored(context.Context) error {
	if !h.Restored {
		return nil
	}
	return h.withLogs(func(disk *forcenew.Disk) error {
		if disk.Logs == nil {
			return fmt.Errorf("the data directory has the file %s, but no data: restore the volume, or delete the file", forcenew.RestoredFile)
		}
		return disk.ApplyCommittedState()
	})
}

// forcedFile exists in the data directory while the member is started with --force-new-cluster.
const forcedFile = "force-new-cluster.used"

// forceNewCluster carries out --force-new-cluster, if it is set. A flag that was left in the
// configuration never removes the members that have joined since.
func (h *Host) forceNewCluster(ctx context.Context) error {
	mark := h.Dir.Join(forcedFile)
	repeated, err := joining.Exists(mark)
	switch {
	case err != nil, h.Config.Restarted, !h.Config.ForceNewCluster && !repeated:
		return err
	case !h.Config.ForceNewCluster:
		return errors.Join(os.Remove(mark), diskutil.SyncDir(h.Dir.Join()))
	}
	err = h.withLogs(func(disk *forcenew.Disk) error {
		if disk.Logs == nil {
			h.Log.Info("--force-new-cluster: there is no existing cluster in this data directory")
			return nil
		}
		h.Forced = true
		return forcenew.Force(ctx, forcenew.Config{Flags: h.Config, Identity: h.Identity, Disk: disk, Logger: h.Log, Repeated: repeated})
	})
	if errors.Is(err, forcenew.ErrGrown) {
		h.Forced = false
		h.Log.Warn("ignoring --force-new-cluster, because the previous start had it too and the cluster has other members now: "+
			"remove the setting. To force a new cluster again, delete the file and restart", zap.String("file", mark))
		_, err := peer.OpenRuns(h.Dir.Join(runsFile)) // the flag has let an outdated directory pass
		return h.explain(err)
	}
	if err != nil {
		return fmt.Errorf("--force-new-cluster: %w; nothing was changed", err)
	}
	if err := h.installRecovery(ctx); err != nil {
		return err
	}
	h.Restored = false
	return errors.Join(h.Runs.Renew(), diskutil.WriteAtomically(mark, nil))
}
