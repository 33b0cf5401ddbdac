package api

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The kinds of checks and their results, as metric labels.
const (
	livez, readyz        = "livez", "readyz"
	checkOK, checkFailed = "success", "error"
)

// healthRoutes registers /health, /livez and /readyz.
func (s *Server) healthRoutes(mux *routes) {
	mux.HandleFunc("/health", getOnly(s.serveHealth))
	// A member that fails /livez is restarted, so those checks must not depend on other members.
	s.checks(mux, livez, s.features.Liveness)
	ready := map[string]feature.Check{
		"data_corruption":   s.corruptionCheck,
		"serializable_read": s.readyCheck(true),
		"linearizable_read": s.readyCheck(false),
		"non_learner":       s.learnerCheck,
	}
	maps.Copy(ready, s.features.Readiness)
	s.checks(mux, readyz, ready)
}

// serveHealth is etcd's older health endpoint. It checks alarms, the leader, and a read. Because
// one read covers only one shard, it checks the owners of all shards as well. Because a read may
// be served by another member, it also checks that this member has its data.
func (s *Server) serveHealth(w http.ResponseWriter, r *http.Request) {
	serializable := r.URL.Query().Get("serializable") == "true"
	reason := s.alarmReason(r.URL.Query()["exclude"])
	if reason == "" && !serializable && s.cfg.Cluster.SequencerMember() == 0 {
		reason = "RAFT NO LEADER"
	}
	// A serializable /health request is used as a liveness probe, so it must not depend on another
	// member. Skip the test read if this member has no replica of the key that it reads.
	if reason == "" && (!serializable || s.holdsFirstKey()) {
		err := s.readCheck(serializable)(r.Context())
		if err == nil && !serializable {
			err = s.cfg.Health.CheckShards(r.Context())
		}
		if err == nil && !serializable {
			err = s.cfg.Health.AwaitReady(r.Context())
		}
		if err != nil {
			reason = fmt.Sprintf("RANGE ERROR:%s", err)
		}
	}
	// Marshaling a struct of strings cannot fail.
	b, _ := json.Marshal(struct {
		Health string `json:"health"`
		Reason string `json:"reason"`
	}{fmt.Sprint(reason == ""), reason})
	if reason != "" {
		s.meters.unhealthy.Add(1)
		s.cfg.Logger.Warn("/health error", zap.String("output", string(b)), zap.Int("status-code", http.StatusServiceUnavailable))
		http.Error(w, string(b), http.StatusServiceUnavailable)
		return
	}
	s.meters.healthy.Add(1)
	// Ignore the error: the client may have disconnected.
	_, _ = w.Write(b)
}

// errCatchingUp has a code on which clients try another endpoint.
var errCatchingUp = status.Error(codes.Unavailable, "kvd: this member has not received all its data yet; kvctl status shows the progress")

// isHealthProbe reports whether a request is the read with which `etcdctl endpoint health` and
// etcd's operators check a member. An etcd member responds to it only once it has caught up.
func isHealthProbe(req any) bool {
	r, ok := req.(*pb.RangeRequest)
	return ok && string(r.Key) == "health" && len(r.RangeEnd) == 0 && !r.Serializable
}

// alarmReason names the first alarm that is not excluded.
func (s *Server) alarmReason(excluded []string) string {
	for _, alarm := range AlarmMembers(s.cfg.Cluster.ActiveAlarms()) {
		name := alarm.Alarm.String()
		if slices.Contains(excluded, name) {
			continue
		}
		switch alarm.Alarm {
		case pb.AlarmType_NOSPACE, pb.AlarmType_CORRUPT:
			return "ALARM " + name
		}
		return "ALARM UNKNOWN"
	}
	return ""
}

// firstKey is the lowest possible key.
const firstKey = "\x00"

func (s *Server) holdsFirstKey() bool { return s.cfg.Store.HoldsKey([]byte(firstKey)) }

// readCheck returns a health check that reads the lowest possible key, as etcd's checks do. The
// read bypasses authentication.
func (s *Server) readCheck(serializable bool) feature.Check {
	return func(ctx context.Context) error {
		if !serializable && s.gate.alone() {
			return s.gate.noLeader()
		}
		if err := s.gate.cutOff(); err != nil && !serializable {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
		defer cancel()
		_, err := s.cfg.Router.Range(auth.Exempt(ctx), &pb.RangeRequest{Key: []byte(firstKey), KeysOnly: true, Limit: 1, Serializable: serializable})
		return err
	}
}

// firstKeyTimeout is how long readyCheck waits for its test read before it falls back to checking
// that the cluster responds. It is well below 1 second, the default timeout of a Kubernetes probe.
const firstKeyTimeout = 250 * time.Millisecond

// readyCheck returns the read check of /readyz, which load balancers use. It reads the lowest key,
// like readCheck, but tolerates a timeout. Otherwise, if that key's shard lost quorum, all members
// would fail the check, and a load balancer would make the healthy shards unreachable too. After a
// timeout, the check passes as long as the cluster responds. For a linearizable check, the
// sequencer must respond as well.
func (s *Server) readyCheck(serializable bool) feature.Check {
	read, responds := s.readCheck(serializable), s.cfg.Cluster.Barrier
	if !serializable {
		responds = func(ctx context.Context) error { _, err := s.cfg.Cluster.Current(ctx); return err }
	}
	check := func(ctx context.Context) error {
		// As in etcd, the serializable check tests only this member's storage and needs no quorum.
		// If this member has no replica of the test key, use the local liveness check instead.
		if local := s.features.Liveness["serializable_read"]; serializable && local != nil && !s.holdsFirstKey() {
			return local(ctx)
		}
		first, cancel := context.WithTimeout(ctx, firstKeyTimeout)
		defer cancel()
		err := read(first)
		if err == nil || first.Err() == nil {
			return err
		}
		rest, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout-firstKeyTimeout)
		defer cancel()
		if responds(rest) == nil {
			return nil
		}
		return err
	}
	return func(ctx context.Context) error {
		err := check(ctx)
		// A peer can serve the read before this member has heard from the leader. The later checks
		// prove nothing until then.
		if err == nil && !serializable && s.cfg.Cluster.SequencerMember() == 0 {
			return rpctypes.ErrGRPCNoLeader
		}
		return err
	}
}

func (s *Server) corruptionCheck(context.Context) error {
	for _, alarm := range AlarmMembers(s.cfg.Cluster.ActiveAlarms()) {
		if alarm.Alarm == pb.AlarmType_CORRUPT {
			return fmt.Errorf("alarm activated: %s", alarm.Alarm)
		}
	}
	return nil
}

func (s *Server) learnerCheck(context.Context) error {
	if isLearner(s.cfg.Cluster, s.cfg.Member) {
		return fmt.Errorf("not supported for learner")
	}
	return nil
}

func isLearner(c Cluster, member uint64) bool {
	return slices.ContainsFunc(c.Members(), func(m *kvdpb.Member) bool { return m.Id == member && m.Learner })
}

// checks registers the HTTP endpoints for one kind of health check (livez or readyz): /<kind> runs
// all checks, and /<kind>/<name> runs a single one.
func (s *Server) checks(mux *routes, kind string, all map[string]feature.Check) {
	path := "/" + kind
	mux.HandleFunc(path, getOnly(func(w http.ResponseWriter, r *http.Request) {
		var unknown []string
		names := slices.Sorted(maps.Keys(all))
		for _, out := range r.URL.Query()["exclude"] {
			if out != "" && all[out] == nil {
				unknown = append(unknown, out)
			}
			names = slices.DeleteFunc(names, func(n string) bool { return n == out })
		}
		if len(unknown) > 0 {
			s.cfg.Logger.Warn("some health checks cannot be excluded", zap.Strings("missing-health-checks", unknown))
		}
		s.runChecks(w, r, kind, names, all)
	}))
	for name := range all {
		mux.HandleFunc(path+"/"+name, getOnly(func(w http.ResponseWriter, r *http.Request) {
			s.runChecks(w, r, kind, []string{name}, all)
		}))
	}
}

func (s *Server) runChecks(w http.ResponseWriter, r *http.Request, kind string, names []string, all map[string]feature.Check) {
	var report strings.Builder
	failed := false
	for _, name := range names {
		err := all[name](r.Context())
		s.meters.checked(kind, name, err)
		if err != nil {
			failed = true
			fmt.Fprintf(&report, "[-]%s failed: %v\n", name, err)
		} else {
			fmt.Fprintf(&report, "[+]%s ok\n", name)
		}
	}
	if failed {
		s.cfg.Logger.Warn("health check error", zap.String("path", r.URL.Path), zap.String("reason", report.String()))
		http.Error(w, report.String(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if _, verbose := r.URL.Query()["verbose"]; verbose {
		fmt.Fprint(w, report.String())
	}
	fmt.Fprint(w, "ok\n")
}
