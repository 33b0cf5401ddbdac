package standby

import (
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/feature/migrate/client/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Replaced returns the source cluster that a former standby has replaced, given the standby's
// status. It returns nil unless a cutover has completed.
func Replaced(now *kvdpb.StandbyStatus) *kvdpb.StandbyOrigin {
	if now.GetStandby() != nil {
		return nil
	}
	return now.GetOrigin()
}

// SourceName returns the name under which a standby records its source.
func SourceName(from *clientv3.Client) string { return strings.Join(from.Endpoints(), ",") }

// OpenSource returns a reader for the source cluster. now is the standby's current status. If the
// standby has recorded a source cluster ID, the reader rejects responses from any other cluster.
// onTrouble, if set, receives each failure that is retried.
func OpenSource(from *clientv3.Client, now *kvdpb.StandbyStatus, onTrouble func(error)) *source.Source {
	return source.Open(source.Config{Client: from, ClusterID: now.GetStandby().GetSource(), OnTrouble: onTrouble})
}

// Attach returns a Replicator that starts or resumes the migration from the source cluster to
// cfg.Standby. now is the standby's current status. Attach fills in cfg.Source and cfg.Name. If a
// migration has already begun, only the same source cluster is accepted. If the migration is
// complete, Attach fails with a *NoStandbyError.
func Attach(from *clientv3.Client, now *kvdpb.StandbyStatus, cfg Config) (*Replicator, error) {
	if origin := Replaced(now); origin != nil {
		return nil, &NoStandbyError{Origin: origin}
	}
	cfg.Name = SourceName(from)
	cfg.Source = OpenSource(from, now, cfg.OnTrouble)
	return New(cfg), nil
}
