package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/dustin/go-humanize"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/adopt"
	"github.com/kvd-io/kvd/feature/adopt/etcddir"
	"github.com/kvd-io/kvd/feature/adopt/files"
)

const adoptFlag = "adopt-etcd"

// adoption reports what --adopt-etcd would do with the data directory, and what prevents it. It
// takes no lock, so etcd may still run. It returns false if there is nothing to convert.
func (r *checkReport) adoption(cfg *config.Config) bool {
	stage, err := files.Look(cfg.DataDir)
	switch {
	case err != nil:
		r.wrong("data-dir", err)
		return true
	case stage == files.Fenced:
		r.means("member", "%s continues the conversion of etcd's data in %s", cfg.Name, cfg.DataDir)
		r.writableDirs(cfg)
	case stage == files.Etcd:
		r.etcdMember(cfg)
	default:
		r.means("conversion", "none, because %s has no etcd member to convert; "+
			"a new cluster starts only once all its initial members run kvd without etcd's data", cfg.DataDir)
		return false
	}
	return true
}

func (r *checkReport) etcdMember(cfg *config.Config) {
	info, err := etcddir.Inspect(context.Background(), etcddir.Paths{Member: filepath.Join(cfg.DataDir, "member"), WAL: cfg.WALDir})
	if err != nil {
		r.wrong(adoptFlag, err)
		return
	}
	var names []string
	for _, m := range info.Voters {
		names = append(names, cmp.Or(m.Name, fmt.Sprintf("%x", m.ID)))
	}
	r.means("member", "%s takes over member %x of etcd %s cluster %x, with %s of data in %s",
		cfg.Name, info.MemberID, strings.TrimSuffix(info.Version, ".0"), info.ClusterID, humanize.Bytes(uint64(info.Bytes)), cfg.DataDir)
	r.means("conversion", "begins once kvd has replaced etcd on all of these members: %s", strings.Join(names, ", "))
	for _, obstacle := range info.Obstacles {
		r.wrong(adoptFlag, errors.New(obstacle))
	}
	r.wrong(adoptFlag, adopt.Check(cfg, info))
	for _, warning := range info.Warnings {
		r.warn(adoptFlag, "%s", warning)
	}
}
