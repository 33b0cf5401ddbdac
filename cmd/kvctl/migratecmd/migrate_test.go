package migratecmd

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func goodPlan() movePlan {
	return movePlan{
		Source: migrateclient.SourceCheck{Endpoints: "http://old:2379", Cluster: "5", Versions: []string{"3.5.1", "3.5.1"},
			Revision: 1000, Beginning: 1, Keys: 40_000, Bytes: 50 << 20, InUse: 40 << 20},
		Standby: migrateclient.DestinationCheck{Level: 10, Members: 3, Free: 1 << 30}, Dir: "/tmp", DirFree: 1 << 30,
	}
}

func TestMigrationPlanReportsBlockers(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*movePlan)
		against string
	}{
		"nothing":         {func(*movePlan) {}, ""},
		"goes on":         {func(p *movePlan) { p.Standby.Standby, p.Standby.Follows = true, "5" }, ""},
		"another source":  {func(p *movePlan) { p.Standby.Standby, p.Standby.OtherSource = true, "http://x" }, "already a standby of http://x"},
		"written to":      {func(p *movePlan) { p.Standby.Written = true }, "use a new cluster"},
		"moved already":   {func(p *movePlan) { p.Standby.Succeeded, p.Standby.Written, p.Source.Closed = "5", true, true }, "kvctl migrate back"},
		"small members":   {func(p *movePlan) { p.Standby.Free = 100 << 20 }, "larger disk"},
		"small directory": {func(p *movePlan) { p.DirFree = 49 << 20 }, "--dir"},
		"full source":     {func(p *movePlan) { p.Source.Alarms = []string{"NOSPACE"} }, "alarm disarm"},
		"closed source":   {func(p *movePlan) { p.Source.Closed = true }, "kvctl migrate abort"},
		"small quota":     {func(p *movePlan) { p.Standby.Quota = 4 << 20 }, "raise --quota-backend-bytes"},
		"small tenant":    {func(p *movePlan) { p.Standby.Quota, p.cluster = 4<<20, "a" }, "kvctl tenant set a --bytes"},
		"tight quota":     {func(p *movePlan) { p.Standby.Quota = 41 << 20 }, ""},
		"large value":     {func(p *movePlan) { p.Source.Oversized = 5 << 20 }, "--max-request-bytes"},
		"rate limit": {func(p *movePlan) {
			p.Source.WritesPerSecond, p.cluster = 100, "a"
			p.Standby.Capabilities = &kvdpb.MigrationCapabilities{TenantLimits: &kvdpb.TenantLimits{Writes: 10, Requests: 1000}}
		}, "kvctl tenant set a --writes"},
		"unwell": {func(p *movePlan) { p.Standby.Problems = []string{"m2 is down"} }, "kvctl status"},
	} {
		p := goodPlan()
		c.change(&p)
		p.judge()
		if c.against == "" {
			require.Empty(t, p.Against, name)
			continue
		}
		require.Len(t, p.Against, 1, name)
		require.Contains(t, p.Against[0], c.against, name)
	}
	p := goodPlan()
	p.Source.Kvd, p.Source.Auth, p.Source.WritesPerSecond, p.Source.Beginning = true, true, 500, 900
	p.judge()
	require.Len(t, p.Differs, 4)
	require.InDelta(t, 4, p.Seconds, 1)
	var out bytes.Buffer
	require.NoError(t, p.show(&out))
	require.Contains(t, out.String(), "kvctl migrate start --from http://old:2379")
	require.Contains(t, out.String(), "etcd 3.5.1 at")
}

func TestMigrationStatusSuggestsNextCommand(t *testing.T) {
	const now = 100_000
	fed := &kvdpb.StandbyProgress{Feeder: "host\x1b[2J", Phase: "copying", Done: 25, Total: 100, ElapsedMs: 10_000, AtMs: now - 1000}
	current := &kvdpb.StandbyProgress{Phase: "following", AtMs: now - 1000}
	for name, c := range map[string]struct {
		status *kvdpb.StandbyStatus
		closed bool
		phase  string
		next   string
	}{
		"none":          {&kvdpb.StandbyStatus{}, false, "none", "check"},
		"copying":       {&kvdpb.StandbyStatus{Standby: &kvdpb.Standby{Progress: fed}, Reached: 7, Copying: true}, false, "copying", "wait"},
		"readable copy": {&kvdpb.StandbyStatus{Standby: &kvdpb.Standby{Progress: fed}, Reached: 7}, false, "copying", "wait"},
		"left":          {&kvdpb.StandbyStatus{Standby: &kvdpb.Standby{}, Reached: 7}, false, "following", "start"},
		"follows":       {&kvdpb.StandbyStatus{Standby: &kvdpb.Standby{Progress: current}, Reached: 7}, false, "following", "verify"},
		"compared": {&kvdpb.StandbyStatus{Standby: &kvdpb.Standby{Progress: current, Comparison: &kvdpb.StandbyComparison{Keys: 3}},
			Reached: 7}, false, "following", "switch"},
		"differs": {&kvdpb.StandbyStatus{Standby: &kvdpb.Standby{Progress: current,
			Comparison: &kvdpb.StandbyComparison{Difference: "a"}}, Reached: 7}, false, "following", "new cluster"},
		"lags": {&kvdpb.StandbyStatus{Standby: &kvdpb.Standby{Progress: &kvdpb.StandbyProgress{Phase: "lagging", ElapsedMs: 90_000, AtMs: now}},
			Reached: 7}, false, "following", "catch up"},
		"closed":   {&kvdpb.StandbyStatus{Standby: &kvdpb.Standby{Progress: current}, Reached: 7}, true, "following", "abort"},
		"odd name": {&kvdpb.StandbyStatus{Origin: &kvdpb.StandbyOrigin{Name: "http://old/;id", Revision: 9}}, true, "switched", "--to 'http://old/;id'"},
		"switched": {&kvdpb.StandbyStatus{Origin: &kvdpb.StandbyOrigin{Name: "http://old:2379", Revision: 9}}, true, "switched", "back --to http://old:2379"},
	} {
		c.status.NowMs = now
		s := moveStatusOf(c.status, "a")
		if s.Phase != phaseNone {
			s.SourceClosed = c.closed
			s.advise(c.status)
		}
		require.Equal(t, c.phase, s.Phase, name)
		require.Contains(t, s.Next, c.next, name)
		require.NotContains(t, s.Next, "kvctl migrate", "%s: every command names the tenant", name)
		var out bytes.Buffer
		require.NoError(t, s.show(&out))
		require.NotContains(t, out.String(), "\x1b", name)
		if name == "copying" {
			require.Contains(t, out.String(), "[=======                       ] 25 %, 30 s left")
		}
	}
}

func TestSourceEndpointsAreReadFromStandbyStatus(t *testing.T) {
	require.Equal(t, []string{"http://a:1", "https://b:2"},
		recordedSourceEndpoints(&kvdpb.StandbyStatus{Standby: &kvdpb.Standby{Name: "http://a:1,https://b:2"}}))
	require.Equal(t, []string{"http://a:1"}, recordedSourceEndpoints(&kvdpb.StandbyStatus{Origin: &kvdpb.StandbyOrigin{Name: "http://a:1"}}))
	require.Empty(t, recordedSourceEndpoints(&kvdpb.StandbyStatus{Standby: &kvdpb.Standby{Name: "the old one"}}))
	require.Empty(t, recordedSourceEndpoints(&kvdpb.StandbyStatus{}))
}

func TestMigrationErrorsSuggestNextCommand(t *testing.T) {
	require.NoError(t, (&move{}).advise(nil))
	for next, err := range map[string]error{
		"kvctl migrate start":    &migrateclient.NoStandbyError{},
		"kvctl migrate back":     &migrateclient.NoStandbyError{Origin: &kvdpb.StandbyOrigin{}},
		"kvctl migrate abort":    migrateclient.ErrClosed,
		"kvctl migrate status":   migrateclient.ErrTakenOver,
		"kvctl cluster versions": status.Error(codes.Unimplemented, "unknown service"),
		"with a new cluster":     &migrateclient.Difference{Key: []byte("a")},
	} {
		require.ErrorContains(t, (&move{}).advise(err), next)
		require.ErrorContains(t, (&move{cluster: "a"}).advise(err), "`kvctl --tenant a ")
	}
}

// An interrupted command prints no error, unless the error is an alwaysPrintedError.
func TestInterruptedCommandExits130AndHidesCancellationError(t *testing.T) {
	for name, words := range map[string]bool{"a feeder": false, "a switch": true} {
		cmd := &cobra.Command{RunE: func(cmd *cobra.Command, _ []string) error {
			err := error(context.Canceled)
			if words {
				err = &alwaysPrintedError{err}
			}
			return err
		}}
		interruptible(cmd)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		cmd.SetContext(ctx)
		err := cmd.RunE(cmd, nil)
		require.Equal(t, exitInterrupted, cli.ExitCodeOf(err), name)
		require.Equal(t, !words, cmd.SilenceErrors, name)
	}
}

func TestMigrateRejectsOutOfRangeFlagValues(t *testing.T) {
	for args, want := range map[string]string{
		"verify --share 2":       "--share is 2",
		"switch --max-pause 1ms": "at least 2s",
	} {
		_, errs, code := kvctl(append([]string{"migrate"}, strings.Fields(args)...)...)
		require.NotZero(t, code)
		require.Contains(t, errs, want)
	}
}

func TestMigrationPlanExplainsRootRole(t *testing.T) {
	p := goodPlan()
	p.Standby.Auth = true
	p.Access = &migrateclient.Access{Prefixes: []migrateclient.PrefixAccess{{Prefix: "/registry/", Users: []string{"limited"}}}}
	p.judge()
	require.Contains(t, strings.Join(p.Differs, "\n"), "needs a user with the root role")
	p.Source.Auth = true
	p.judge()
	require.Contains(t, strings.Join(p.Differs, "\n"), "access to all tenants")
}
