package api

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/diagnostics"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// request sends a plain HTTP request to the server, and returns the status code and the body.
func (f *fixture) request(method, path, body string) (int, string) {
	f.t.Helper()
	req, err := http.NewRequest(method, "http://"+f.addr+path, strings.NewReader(body))
	require.NoError(f.t, err)
	if body != "" {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded") // as curl does
	}
	resp, err := http.DefaultClient.Do(req)
	require.NoError(f.t, err)
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	require.NoError(f.t, err)
	return resp.StatusCode, string(answer)
}

func TestActiveAlarmsFailHealthChecksUnlessExcluded(t *testing.T) {
	f := newFixture(t, nil)
	defer http.DefaultClient.CloseIdleConnections()
	for _, row := range []struct {
		alarms []pb.AlarmType
		path   string
		code   int
		body   string
	}{
		{nil, "/health", 200, `{"health":"true","reason":""}`},
		{[]pb.AlarmType{pb.AlarmType_NOSPACE}, "/health", 503, `{"health":"false","reason":"ALARM NOSPACE"}` + "\n"},
		{[]pb.AlarmType{pb.AlarmType_NOSPACE}, "/health?serializable=true", 503, `{"health":"false","reason":"ALARM NOSPACE"}` + "\n"},
		{[]pb.AlarmType{pb.AlarmType_NOSPACE}, "/health?exclude=NOSPACE&serializable=true", 200, `{"health":"true","reason":""}`},
		{[]pb.AlarmType{pb.AlarmType_NOSPACE, pb.AlarmType_CORRUPT}, "/health?exclude=NOSPACE", 503, `{"health":"false","reason":"ALARM CORRUPT"}` + "\n"},
		{[]pb.AlarmType{pb.AlarmType_NOSPACE, pb.AlarmType_CORRUPT}, "/health?exclude=NOSPACE&exclude=CORRUPT", 200, `{"health":"true","reason":""}`},
		{[]pb.AlarmType{99}, "/health", 503, `{"health":"false","reason":"ALARM UNKNOWN"}` + "\n"},
		{[]pb.AlarmType{pb.AlarmType_NOSPACE}, "/readyz", 200, "ok\n"},
		{[]pb.AlarmType{pb.AlarmType_CORRUPT}, "/livez", 200, "ok\n"},
		{[]pb.AlarmType{pb.AlarmType_CORRUPT}, "/readyz/data_corruption", 503, "[-]data_corruption failed: alarm activated: CORRUPT\n\n"},
		{[]pb.AlarmType{pb.AlarmType_CORRUPT}, "/readyz?exclude=data_corruption&exclude=nonsense", 200, "ok\n"},
	} {
		require.NoError(t, f.cluster.ClearAlarm(t.Context(), nil, true))
		for _, a := range row.alarms {
			require.NoError(t, f.cluster.RaiseAlarm(t.Context(), &kvdpb.Alarm{Member: 5, Type: alarmTypes[a]}))
		}
		code, body := f.request(http.MethodGet, row.path, "")
		require.Equal(t, row.code, code, row)
		require.Equal(t, row.body, body, row)
	}
	code, body := f.request(http.MethodGet, "/metrics", "")
	require.Equal(t, 200, code)
	for _, line := range []string{
		"etcd_server_health_success 3", "etcd_server_health_failures 4",
		`etcd_server_healthcheck{name="data_corruption",type="readyz"} 0`,
		`etcd_server_healthchecks_total{name="data_corruption",status="error",type="readyz"} 1`,
	} {
		require.Contains(t, body, line+"\n")
	}
}

func TestReadyzFailsOnLearners(t *testing.T) {
	f := newFixture(t, func(c *Config) { c.Member = 6 })
	defer http.DefaultClient.CloseIdleConnections()
	code, body := f.request(http.MethodGet, "/readyz?verbose", "")
	require.Equal(t, 503, code)
	require.Contains(t, body, "[-]non_learner failed: not supported for learner\n[+]serializable_read ok\n")
	code, _ = f.request(http.MethodGet, "/livez", "")
	require.Equal(t, 200, code)
}

// /readyz fails until the replicas have caught up. /livez depends only on the local process.
func TestReadyzFailsUntilReplicasHaveCaughtUp(t *testing.T) {
	lacks, stuck := errors.New("the replica of shard 7 has not caught up"), error(nil)
	f := newFixture(t, func(c *Config) {
		sources := isReady
		sources.Ready = func() error { return lacks }
		withShardAdmin(c, sources, &fakeOperations{})
		c.add(feature.Feature{Liveness: map[string]feature.Check{"progress": func(context.Context) error { return stuck }}})
	})
	defer http.DefaultClient.CloseIdleConnections()
	code, body := f.request(http.MethodGet, "/readyz", "")
	require.Equal(t, 503, code)
	require.Contains(t, body, "[-]caught_up failed: the replica of shard 7 has not caught up")
	code, _ = f.request(http.MethodGet, "/readyz?exclude=caught_up", "")
	require.Equal(t, 200, code)
	f.router.err = rpctypes.ErrGRPCTimeout
	code, _ = f.request(http.MethodGet, "/livez", "")
	require.Equal(t, 200, code, "others are no reason to end this process")
	stuck = errors.New("writing the raft log has not got on for 2m0s")
	code, body = f.request(http.MethodGet, "/livez", "")
	require.Equal(t, 503, code)
	require.Contains(t, body, "[-]progress failed: writing the raft log")
}

func TestLogLevelChangesAtRunTime(t *testing.T) {
	level := zap.NewAtomicLevelAt(zap.InfoLevel)
	core, logs := observer.New(level)
	f := newFixture(t, func(c *Config) {
		c.Logger = zap.New(core)
		withDebug(c, diagnostics.DebugConfig{Level: &level})
	})
	defer http.DefaultClient.CloseIdleConnections()
	code, body := f.request(http.MethodGet, "/config/local/log", "")
	require.Equal(t, 200, code)
	require.JSONEq(t, `{"level":"info"}`, body)
	code, body = f.request(http.MethodPut, "/config/local/log", `{"Level":"DEBUG"}`)
	require.Equal(t, 200, code, body)
	require.Equal(t, zap.DebugLevel, level.Level())
	require.Equal(t, 1, logs.FilterMessage("changed the log level").Len())
	for _, bad := range []string{`{"level":"loud"}`, "", strings.Repeat("x", 2*1<<10)} {
		code, _ = f.request(http.MethodPut, "/config/local/log", bad)
		require.Equal(t, 400, code, bad)
	}
	code, _ = f.request(http.MethodDelete, "/config/local/log", "")
	require.Equal(t, 405, code)
	require.Equal(t, zap.DebugLevel, level.Level())
}

func TestDebugTraceEndpointsAreServedOnlyWhenEnabled(t *testing.T) {
	for _, debug := range []bool{false, true} {
		f := newFixture(t, func(c *Config) { withDebug(c, diagnostics.DebugConfig{Traces: debug}) })
		want := 404
		if debug {
			want = 200
		}
		for _, path := range []string{"/debug/requests", "/debug/events"} {
			code, _ := f.request(http.MethodGet, path, "")
			require.Equal(t, want, code, path)
		}
		code, body := f.request(http.MethodGet, "/debug/vars", "")
		require.Equal(t, 200, code)
		require.Contains(t, body, `"memstats"`)
		code, _ = f.request(http.MethodGet, "/debug/pprof/", "")
		require.Equal(t, 404, code)
		http.DefaultClient.CloseIdleConnections()
	}
}
