package standby

import (
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/procedure/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Replaced returns the source that a cluster has replaced, or nil unless its cutover is complete.
func Replaced(now *kvdpb.StandbyStatus) *kvdpb.StandbyOrigin {
	if now.GetStandby() != nil {
		return nil
	}
	return now.GetOrigin()
}

// SourceName returns the name under which a standby records its source.
func SourceName(from *clientv3.Client) string { return strings.Join(from.Endpoints(), ",") }

// OpenSource returns the reader of a source. If the standby, whose status is now, knows its
// source's cluster ID, the reader accepts no other cluster.
func OpenSource(from *clientv3.Client, now *kvdpb.StandbyStatus) (*source.Source, error) {
	return source.Open(source.Config{Client: from, ClusterID: now.GetStandby().GetSource()})
}

// Attach returns a Replicator that starts or resumes the migration to cfg.Standby, whose status is
// now. It sets cfg.Source and cfg.Name. A migration that has begun accepts only the same source
// cluster, and a completed one fails with a *NoStandbyError.
func Attach(from *clientv3.Client, now *kvdpb.StandbyStatus, cfg Config) (_ *Replicator, err error) {
	if origin := Replaced(now); origin != nil {
		return nil, &NoStandbyError{Origin: origin}
	}
	cfg.Name = SourceName(from)
	if cfg.Source, err = OpenSource(from, now); err != nil {
		return nil, err
	}
	return New(cfg)
}
