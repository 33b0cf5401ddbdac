package server

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/server/host"
)

// recordRetry is the pause after a failed write of the identity file.
const recordRetry = 10 * time.Second

// CheckDataDir returns an error if a member with this configuration would reject its existing data
// directory. It changes nothing, and works while the member runs. It does not open the Raft log or
// the stores, and does not contact other members.
func CheckDataDir(ctx context.Context, cfg *config.Config) error {
	return host.CheckDirectory(ctx, cfg)
}

// verifyIdentity returns an error if the data directory belongs to another member. A different
// --name and different bootstrap flags do not prove that, because members can be renamed and
// bootstrap flags become outdated. It fails only if the peer URLs differ too.
func (m *Member) verifyIdentity(ctx context.Context) error {
	id, cfg := m.host.Identity, m.host.Config
	if !id.Unverified {
		m.warnIfSwapped()
		return nil
	}
	for {
		changed := m.cluster.Placement.Changed()
		me := m.cluster.Placement.View().Member(id.Member)
		if me == nil {
			// The member has not applied the cluster's bootstrap entry yet, so use the initial
			// member list that is stored in the data directory.
			me = id.InitialMember(id.Member)
		}
		if me != nil {
			return id.Verify(cfg, me.Name, me.PeerUrls)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// warnIfSwapped warns if --name selects another initial member of the same cluster than the data
// directory does. It is no error, because members that have swapped their directories can serve.
func (m *Member) warnIfSwapped() {
	id, cfg, stored := m.host.Identity, m.host.Config, m.host.Dir.Identity().Name
	if id.Bootstrap == nil || stored == cfg.Name {
		return
	}
	if named := id.Bootstrap.Member(cfg.Name); named != nil && named.Id != id.Member {
		m.cluster.Log.Warn("the data directory belongs to another member of this cluster, and this process runs as that member; check --data-dir",
			zap.String("data-dir", cfg.DataDir), zap.String("belongs-to", stored), zap.String("name", cfg.Name))
	}
}

// recordIdentity copies the incarnation ID and this member's listed peer URLs to the identity file,
// and reports whether that succeeded. Handshakes and kvd check need them while the cluster state is
// not loaded. The member must have caught up, because the log of a forced cluster also contains the
// previous incarnation ID.
func (m *Member) recordIdentity() bool {
	v := m.cluster.Placement.View()
	me := v.Peer(m.host.Identity.Member)
	if me == nil {
		return true
	}
	err := m.host.Dir.Record(datadir.ID(v.Incarnation), me.PeerUrls)
	m.host.LogError("update the identity file", err)
	return err == nil
}

// keepIdentityRecorded calls recordIdentity whenever the cluster state changes.
func (m *Member) keepIdentityRecorded(ctx context.Context) {
	for ctx.Err() == nil {
		changed := m.cluster.Placement.Changed()
		if !m.recordIdentity() {
			timeutil.Sleep(ctx, recordRetry)
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
