package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

// diskCluster is a cluster with three replicas per shard, in which every member has its own file
// system. Only one goroutine at a time may use its methods.
type diskCluster struct {
	all      *cluster.Cluster
	cli      *clientv3.Client
	binary   string // kvctl
	meanDisk int64
	members  []diskMember // without the destroyed ones
}

type diskMember struct {
	*cluster.Member
	disk *cluster.Disk
}

// withDiskCluster starts a cluster, calls measure, and removes the cluster's data.
func withDiskCluster(ctx context.Context, opts cluster.Options, kvctl string, meanDisk int64, measure func(*diskCluster) error) (err error) {
	c := &diskCluster{binary: kvctl, meanDisk: meanDisk}
	if c.all, err = cluster.New(opts); err != nil {
		return err
	}
	defer func() {
		for _, m := range c.members {
			if !m.Running() && ctx.Err() == nil {
				err = errors.Join(err, fmt.Errorf("%s is not running:\n%s", m.Name, m.LogTail(4<<10)))
			}
		}
		err = errors.Join(err, c.all.KillAll())
		for _, m := range c.members {
			err = errors.Join(err, m.destroyDisk())
		}
		err = errors.Join(err, c.all.Close())
	}()
	for _, m := range c.all.Members {
		if err := c.attachDisk(m); err != nil {
			return err
		}
	}
	starting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := c.all.StartAll(starting); err != nil {
		return err
	}
	if c.cli, err = c.all.Client(); err != nil {
		return err
	}
	defer c.cli.Close()
	if _, err := c.kvctl(ctx, "cluster", "settings", "set", "replicas", "3"); err != nil {
		return err
	}
	return measure(c)
}

// attachDisk gives a member a file system of 0.75, 1 or 1.25 times the mean size.
func (c *diskCluster) attachDisk(m *cluster.Member) error {
	disk, err := cluster.NewDiskOfSize(filepath.Join(m.Dir, "volume"), c.meanDisk*int64(3+m.Index%3)/4)
	if err == nil {
		m.DataDir, c.members = filepath.Join(disk.Mount, "data"), append(c.members, diskMember{m, disk})
	}
	return err
}

func (m diskMember) destroyDisk() error {
	if err := m.disk.Close(); err != nil {
		return err
	}
	return os.RemoveAll(filepath.Dir(m.disk.Mount))
}

func (c *diskCluster) kvctl(ctx context.Context, args ...string) ([]byte, error) {
	return c.members[0].Kvctl(ctx, c.binary, args...)
}

// add starts a new member as the manual describes, and lets the client use it.
func (c *diskCluster) add(ctx context.Context) error {
	m, err := c.all.Add()
	if err != nil {
		return err
	}
	known := c.members[0]
	m.SetArgs("--initial-cluster="+known.Name+"="+known.PeerURL, "--join="+known.PeerURL)
	if err := c.attachDisk(m); err != nil {
		return err
	}
	if err := m.Start(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := m.WaitHealthy(ctx); err != nil {
		return err
	}
	var endpoints []string
	for _, m := range c.members {
		endpoints = append(endpoints, m.ClientURL)
	}
	c.cli.SetEndpoints(endpoints...)
	return nil
}

// replace destroys the disk of the first member, and then follows the manual's steps.
func (c *diskCluster) replace(ctx context.Context) error {
	lost := c.members[0]
	c.members = slices.Delete(c.members, 0, 1)
	if err := errors.Join(lost.Kill(), lost.destroyDisk()); err != nil {
		return err
	}
	// The removal is refused while a surviving replica is behind.
	if err := c.eventually(ctx, "member", "remove", "--command-timeout=1m", lost.Name); err != nil {
		return err
	}
	if err := c.add(ctx); err != nil {
		return err
	}
	return c.eventually(ctx, "status")
}

// eventually repeats a command of kvctl until it succeeds.
func (c *diskCluster) eventually(ctx context.Context, args ...string) error {
	return retry(ctx, func() error {
		_, err := c.kvctl(ctx, args...)
		return err
	})
}

// retry calls try until it succeeds, for up to an hour, and logs its error once a minute.
func retry(ctx context.Context, try func() error) error {
	waiting, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	logged := time.Now()
	return probe.Until(waiting, 2*time.Second, func(context.Context) error {
		err := try()
		if err != nil && time.Since(logged) >= time.Minute {
			logf("waiting: %.400s", err)
			logged = time.Now()
		}
		return err
	})
}

// checkBackup fails unless the continuous backup has its normal lag of under ten seconds.
func (c *diskCluster) checkBackup(ctx context.Context) error {
	out, err := c.kvctl(ctx, "backup", "status", "-w", "json")
	if err != nil {
		return err
	}
	var status struct {
		Members []struct {
			Writing                 bool
			Revision, BehindSeconds int64
		}
	}
	if err := json.Unmarshal(out, &status); err != nil {
		return err
	}
	for _, m := range status.Members {
		if m.Writing && m.Revision > 0 && m.BehindSeconds < 10 {
			return nil
		}
	}
	return fmt.Errorf("the backup is behind: %+v", status.Members)
}

// advisesMember reports whether `kvctl status` advises to add a member.
func (c *diskCluster) advisesMember(ctx context.Context) (bool, error) {
	// status prints its report even if it exits with 1 because the cluster is unhealthy.
	out, failure := exec.CommandContext(ctx, c.binary, "--endpoints="+c.members[0].ClientURL, "status", "-w", "json").Output()
	var status struct {
		Capacity struct {
			AddMember bool `json:"add_member"`
		}
	}
	if err := json.Unmarshal(out, &status); err != nil {
		return false, errors.Join(failure, err)
	}
	return status.Capacity.AddMember, nil
}

// storeHash is the result of `kvctl endpoint hashkv`.
type storeHash struct {
	Hash     uint32
	Revision int64 `json:"hash_revision"`
}

func (c *diskCluster) hash(ctx context.Context, revision int64) (storeHash, error) {
	out, err := c.kvctl(ctx, "endpoint", "hashkv", "--command-timeout=1h", fmt.Sprint("--rev=", revision), "-w", "json")
	if err != nil {
		return storeHash{}, err
	}
	var endpoints []struct{ HashKV storeHash }
	if err := json.Unmarshal(out, &endpoints); err != nil || len(endpoints) != 1 || endpoints[0].HashKV.Revision != revision {
		return storeHash{}, fmt.Errorf("unexpected hash of revision %d: %s", revision, out)
	}
	return endpoints[0].HashKV, nil
}

// diskUse describes how full the members' file systems are.
func (c *diskCluster) diskUse() string {
	var shares []string
	var used int64
	for _, m := range c.members {
		var fs unix.Statfs_t
		if err := unix.Statfs(m.disk.Mount, &fs); err != nil {
			return err.Error()
		}
		used += int64(fs.Blocks-fs.Bfree) * fs.Bsize
		shares = append(shares, fmt.Sprintf("%d%%", 100-100*fs.Bavail/fs.Blocks))
	}
	return fmt.Sprintf("%.2f GB on %d disks (%s)", gigabytes(used), len(c.members), strings.Join(shares, " "))
}
