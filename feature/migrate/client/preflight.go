package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// RateSample is how long the source's write rate is measured.
const RateSample = 2 * time.Second

// SourceCheck describes the cluster that is to be migrated. Unknown numbers are -1.
type SourceCheck struct {
	Endpoints string   `json:"endpoints"`
	Cluster   string   `json:"cluster_id"`
	Kvd       bool     `json:"kvd"`
	Versions  []string `json:"versions"`
	Silent    []string `json:"silent_endpoints"`
	Voters    int      `json:"voters"`
	Revision  int64    `json:"revision"`
	// Beginning is the oldest revision in the source's history.
	Beginning       int64    `json:"first_revision"`
	Keys            int64    `json:"keys"`
	Bytes           int64    `json:"bytes"`
	InUse           int64    `json:"bytes_in_use"`
	Leases          int      `json:"leases"`
	Auth            bool     `json:"auth"`
	OldAuth         bool     `json:"auth_without_revision"`
	Alarms          []string `json:"alarms"`
	Closed          bool     `json:"closed"`
	WritesPerSecond float64  `json:"writes_per_second"`
	// RenewsLeases is true if the source keeps accepting lease keep-alives after the cutover,
	// because it has no way to reject them.
	RenewsLeases bool `json:"renews_leases"`
	// ServesReads is true if the source cannot reject linearizable reads after the cutover.
	ServesReads bool `json:"serves_stale_reads"`
	// LargerRequests is true if the source accepts larger requests than the destination does.
	// Oversized is then the size in bytes of the largest key-value pair that is too large to copy,
	// or 0 if there is none.
	LargerRequests bool  `json:"accepts_larger_requests"`
	Oversized      int64 `json:"oversized_bytes"`
	// LeftBehind names what the migration does not copy.
	LeftBehind []string `json:"left_behind"`
	// Reserved is true if the source has been replaced and is kept in sync for a rollback.
	Reserved bool `json:"reserved"`
}

// DestinationCheck describes the cluster that is to become the standby. Unknown numbers are -1.
type DestinationCheck struct {
	Level    uint32 `json:"level"`
	HeldBack string `json:"held_back"`
	Members  int    `json:"members"`
	// Free is the smallest free disk space of any member.
	Free     int64    `json:"free_bytes"`
	Problems []string `json:"problems"`
	Written  bool     `json:"written_to"`
	// Standby is set if the destination is already a standby. In that case, Follows is the ID of
	// the cluster that it replicates from, and OtherSource lists that cluster's endpoints.
	Standby     bool   `json:"standby"`
	Copying     bool   `json:"copying"`
	Follows     string `json:"follows_cluster_id"`
	OtherSource string `json:"follows"`
	// Succeeded is the ID of the cluster that the destination replaced in an earlier migration, if
	// any.
	Succeeded string `json:"succeeded_cluster_id"`
	// Failures is how many member failures the cluster survives.
	Failures int `json:"survives_failures"`
	// Quota is the smallest quota of any member, or 0 if it is unknown.
	Quota int64 `json:"quota_bytes"`
	// Auth is true if the destination has authentication enabled.
	Auth bool `json:"auth"`

	Tolerance    *kvdpb.FaultTolerance        `json:"-"`
	Capabilities *kvdpb.MigrationCapabilities `json:"-"`
}

// Read queries the source cluster and fills in s. It takes at least RateSample, because it measures
// the write rate.
func (s *SourceCheck) Read(ctx context.Context, client *clientv3.Client) error {
	from := source.Open(source.Config{Client: client})
	before, err := from.State(ctx)
	if err != nil {
		return err
	}
	began := time.Now()
	if s.Kvd, err = fence.IsKvd(ctx, client); err != nil {
		return err
	}
	can, err := fence.Capabilities(ctx, client)
	if err != nil {
		return err
	}
	s.RenewsLeases, s.ServesReads = !can.GetStopsRenewals(), !can.GetStopsReads()
	if s.LeftBehind, err = LeftBehind(ctx, client); err != nil {
		return err
	}
	s.Cluster, s.Keys = fmt.Sprintf("%x", before.ClusterID), before.Keys
	for _, endpoint := range client.Endpoints() {
		resp, err := client.Status(ctx, endpoint)
		if err != nil {
			s.Silent = append(s.Silent, endpoint)
			continue
		}
		s.Versions = append(s.Versions, resp.Version)
		s.Bytes, s.InUse = max(s.Bytes, resp.DbSize), max(s.InUse, resp.DbSizeInUse)
	}
	s.Voters = -1
	if list, err := client.MemberList(ctx); err == nil { // the count is only used for advice
		s.Voters = len(slices.DeleteFunc(list.Members, (*etcdserverpb.Member).GetIsLearner))
	}
	leases, err := from.LeaseIDs(ctx)
	if err != nil {
		return err
	}
	s.Leases = len(leases)
	if s.Beginning, err = from.Beginning(ctx); err != nil {
		return err
	}
	auth, err := from.AuthVersion(ctx)
	s.Auth, s.OldAuth = auth.Enabled, errors.Is(err, source.ErrNoAuthRevision)
	if s.OldAuth {
		s.Auth, err = AuthEnabled(ctx, client)
	}
	if err != nil {
		return err
	}
	if s.Reserved, err = fence.Reserved(ctx, client); err != nil {
		return err
	}
	alarms, err := client.AlarmList(ctx)
	if err != nil {
		return err
	}
	for _, alarm := range alarms.Alarms {
		if alarmid.OfMigration(alarm.MemberID) {
			s.Closed = true
		} else if alarm.Alarm != etcdserverpb.AlarmType_NONE {
			s.Alarms = append(s.Alarms, alarm.Alarm.String())
		}
	}
	if !timeutil.Sleep(ctx, RateSample-time.Since(began)) {
		return context.Cause(ctx)
	}
	if s.Revision, err = from.Revision(ctx); err != nil {
		return err
	}
	s.WritesPerSecond = float64(s.Revision-before.Revision) / time.Since(began).Seconds()
	return nil
}

// Read queries the destination cluster and fills in s. The parameter now is the destination's
// current standby status.
func (s *DestinationCheck) Read(ctx context.Context, client *clientv3.Client, now *kvdpb.StandbyStatus) error {
	s.Standby, s.Copying, s.Capabilities = now.Standby != nil, now.Copying, now.Capabilities
	if now.Standby != nil {
		s.OtherSource = now.Standby.Name
		s.Follows = fmt.Sprintf("%x", now.Standby.Source)
	} else {
		resp, err := client.Get(ctx, "\x00kvd")
		if err != nil {
			return err
		}
		s.Written = resp.Header.Revision > 1
		if o := now.Origin; o != nil {
			s.Succeeded = fmt.Sprintf("%x", o.Source)
		}
	}
	resp, err := kvdpb.NewShardAdminClient(client.ActiveConnection()).Status(ctx, &kvdpb.StatusRequest{})
	if err != nil {
		return err
	}
	if s.Auth, err = AuthEnabled(ctx, client); err != nil {
		return err
	}
	s.Level, s.HeldBack, s.Members, s.Free = resp.Level, resp.HeldBack, len(resp.Members), -1
	if s.Tolerance, s.Failures = resp.FaultTolerance, -1; s.Tolerance != nil {
		s.Failures = int(s.Tolerance.Failures)
	}
	for _, member := range resp.Members {
		if quota := member.GetReport().GetQuotaBytes(); quota > 0 && (s.Quota == 0 || quota < s.Quota) {
			s.Quota = quota
		}
		for _, disk := range member.GetReport().GetDisks() {
			if free := max(disk.Free-disk.Reserve, 0); s.Free < 0 || free < s.Free {
				s.Free = free
			}
		}
	}
	for _, problem := range resp.Problems {
		if problem.Kind != kvdpb.Problem_STANDBY_BEHIND { // resuming the migration fixes that
			s.Problems = append(s.Problems, problem.What)
		}
	}
	return nil
}

// AuthEnabled reports whether a cluster has authentication enabled. etcd 3.4 has no AuthStatus
// call, so AuthEnabled falls back to logging in with an empty user name. The login's error shows
// whether authentication is enabled.
func AuthEnabled(ctx context.Context, client clientv3.Auth) (bool, error) {
	if now, err := client.AuthStatus(ctx); err == nil {
		return now.Enabled, nil
	}
	switch _, err := client.Authenticate(ctx, "", ""); {
	case errors.Is(err, rpctypes.ErrAuthNotEnabled):
		return false, nil
	case err == nil, errors.Is(err, rpctypes.ErrAuthFailed):
		return true, nil
	default:
		return false, fmt.Errorf("check whether authentication is enabled: %w", err)
	}
}

const (
	// messageOverhead is how much a gRPC message may exceed --max-request-bytes, in etcd and kvd.
	messageOverhead = 512 << 10
	// maxProbeBytes and probeTimeout limit the request that tests the source's size limit.
	maxProbeBytes = 64 << 20
	probeTimeout  = 10 * time.Second
)

// FindOversized looks for source values that are too large for a destination with the given
// --max-request-bytes. Scanning all keys can take minutes, so it scans only if the source accepts
// larger requests than the destination. etcd does not report its limit, so FindOversized tests it
// with a read request that is just too large for the destination.
func (s *SourceCheck) FindOversized(ctx context.Context, client *clientv3.Client, maxRequestBytes uint64) error {
	if maxRequestBytes == 0 || maxRequestBytes > maxProbeBytes {
		return nil
	}
	limit := int(maxRequestBytes) + messageOverhead
	probing, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := etcdserverpb.NewKVClient(client.ActiveConnection()).
		Range(probing, &etcdserverpb.RangeRequest{Key: make([]byte, limit), CountOnly: true, Serializable: true})
	if s.LargerRequests = err == nil; !s.LargerRequests {
		return ctx.Err()
	}
	from := source.Open(source.Config{Client: client})
	for after := []byte(nil); ; {
		revision, err := from.Revision(ctx)
		if err != nil {
			return err
		}
		err = from.Keys(ctx, revision, after, func(page []*mvccpb.KeyValue) error {
			for _, kv := range page {
				if size := len(kv.Key) + len(kv.Value); size >= limit {
					s.Oversized = max(s.Oversized, int64(size))
				}
				after = kv.Key
			}
			return nil
		})
		if _, compacted := errors.AsType[*source.CompactedError](err); !compacted {
			return err
		}
	}
}
