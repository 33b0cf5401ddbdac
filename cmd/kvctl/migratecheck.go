package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/internal/migrate/fence"
	"github.com/kvd-io/kvd/cmd/internal/migrate/source"
	"github.com/kvd-io/kvd/internal/alarmid"
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/internal/suggest"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/space"
)

const checkHelp = `Runs preflight checks on the source and the destination cluster. It reports how much data there is
to copy, how long the copy will take, whether there is enough disk space, what will change, and any
blockers. It changes nothing.

Exit codes: 0 ready to migrate, 1 the migration is blocked.`

func newMigrateCheckCommand(global *command.GlobalFlags) *cobra.Command {
	var m *move
	cmd := &cobra.Command{
		Use:   "check --from <URLs>",
		Short: "Runs preflight checks for a migration, without changing anything",
		Long:  checkHelp,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := m.connect(cmd); err != nil {
				return err
			}
			defer m.close()
			plan, err := m.look(cmd.Context())
			if err != nil {
				return m.advise(err)
			}
			plan.judge()
			if global.OutputFormat == "json" {
				err = json.NewEncoder(cmd.OutOrStdout()).Encode(plan)
			} else {
				err = plan.show(cmd.OutOrStdout())
			}
			if err == nil && len(plan.Against) > 0 {
				cmd.SilenceErrors = true
				return &codedError{cobrautl.ExitError, errors.New("the migration is blocked")}
			}
			return err
		},
	}
	m = newMove(cmd, global)
	m.addDir(cmd)
	return cmd
}

// rateSample is how long the source's write rate is measured.
const rateSample = 2 * time.Second

// look queries both clusters.
func (m *move) look(ctx context.Context) (*movePlan, error) {
	ctx, cancel := context.WithTimeout(ctx, m.global.CommandTimeOut+rateSample)
	defer cancel()
	p := &movePlan{Source: sourcePlan{Endpoints: m.name()}, Dir: m.dir, cluster: m.cluster}
	if err := m.lookAtSource(ctx, &p.Source); err != nil {
		return nil, fmt.Errorf("source cluster: %w", err)
	}
	if err := m.lookAtStandby(ctx, &p.Standby); err != nil {
		return nil, fmt.Errorf("destination cluster: %w", err)
	}
	p.DirFree = -1
	if disks, err := space.Room(m.dir); err == nil {
		p.DirFree = disks[0].Free
	}
	return p, nil
}

func (m *move) lookAtSource(ctx context.Context, s *sourcePlan) error {
	from, err := source.Open(source.Config{Client: m.source})
	if err != nil {
		return err
	}
	before, err := from.State(ctx)
	if err != nil {
		return err
	}
	began := time.Now()
	if s.Kvd, err = fence.IsKvd(ctx, m.source); err != nil {
		return err
	}
	s.Cluster, s.Keys = fmt.Sprintf("%x", before.ClusterID), before.Keys
	for _, endpoint := range m.source.Endpoints() {
		resp, err := m.source.Status(ctx, endpoint)
		if err != nil {
			s.Silent = append(s.Silent, endpoint)
			continue
		}
		s.Versions = append(s.Versions, resp.Version)
		s.Bytes, s.InUse = max(s.Bytes, resp.DbSize), max(s.InUse, resp.DbSizeInUse)
	}
	s.Voters = -1
	if list, err := m.source.MemberList(ctx); err == nil { // the count is only used for advice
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
	users, err := from.AuthVersion(ctx)
	s.OldAuth = errors.Is(err, source.ErrNoAuthRevision)
	if err != nil && !s.OldAuth {
		return err
	}
	s.Auth = users.Enabled
	alarms, err := m.source.AlarmList(ctx)
	if err != nil {
		return err
	}
	for _, alarm := range alarms.Alarms {
		if alarm.MemberID == alarmid.Fence {
			s.Closed = true
		} else if alarm.Alarm != etcdserverpb.AlarmType_NONE {
			s.Alarms = append(s.Alarms, alarm.Alarm.String())
		}
	}
	if !pause.For(ctx, rateSample-time.Since(began)) {
		return context.Cause(ctx)
	}
	if s.Revision, err = from.Revision(ctx); err != nil {
		return err
	}
	s.WritesPerSecond = float64(s.Revision-before.Revision) / time.Since(began).Seconds()
	return nil
}

func (m *move) lookAtStandby(ctx context.Context, s *standbyPlan) error {
	s.Standby, s.Copying = m.now.Standby != nil, m.now.Copying
	if m.now.Standby != nil {
		s.OtherSource = m.now.Standby.Name
		s.Follows = fmt.Sprintf("%x", m.now.Standby.Source)
	} else {
		resp, err := m.to.Get(ctx, "\x00kvd")
		if err != nil {
			return err
		}
		s.Written = resp.Header.Revision > 1
		if o := m.now.Origin; o != nil {
			s.Succeeded = fmt.Sprintf("%x", o.Source)
		}
	}
	resp, err := kvdpb.NewShardAdminClient(m.to.ActiveConnection()).Status(ctx, &kvdpb.StatusRequest{})
	if err != nil {
		return err
	}
	s.Level, s.HeldBack, s.Members, s.Free = resp.Level, resp.HeldBack, len(resp.Members), -1
	if s.tolerance, s.Failures = resp.FaultTolerance, -1; s.tolerance != nil {
		s.Failures = int(s.tolerance.Failures)
	}
	for _, member := range resp.Members {
		for _, disk := range member.GetReport().GetDisks() {
			if free := max(disk.Free-disk.Reserve, 0); s.Free < 0 || free < s.Free {
				s.Free = free
			}
		}
	}
	for _, problem := range resp.Problems {
		s.Problems = append(s.Problems, problem.What)
	}
	return nil
}

// movePlan is the result of `migrate check`, and its JSON output. Unknown numbers are -1.
type movePlan struct {
	Source  sourcePlan  `json:"source"`
	Standby standbyPlan `json:"standby"`
	// Dir holds the snapshot during the copy, and DirFree is its free space.
	Dir     string  `json:"dir"`
	DirFree int64   `json:"dir_free_bytes"`
	Seconds float64 `json:"copy_seconds"`
	// Against lists the problems that must be fixed first, and Differs what will behave
	// differently.
	Against []string `json:"against"`
	Differs []string `json:"differs"`

	cluster suggest.Cluster
}

type sourcePlan struct {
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
}

type standbyPlan struct {
	Level    uint32 `json:"level"`
	HeldBack string `json:"held_back"`
	Members  int    `json:"members"`
	// Free is the smallest free disk space of any member.
	Free     int64    `json:"free_bytes"`
	Problems []string `json:"problems"`
	Written  bool     `json:"written_to"`
	// Standby is set if the destination is already a standby. Follows is then its source's cluster
	// ID, and OtherSource its source's endpoints.
	Standby     bool   `json:"standby"`
	Copying     bool   `json:"copying"`
	Follows     string `json:"follows_cluster_id"`
	OtherSource string `json:"follows"`
	// Succeeded is the cluster that this one has replaced.
	Succeeded string `json:"succeeded_cluster_id"`
	// Failures is how many member failures the cluster survives.
	Failures int `json:"survives_failures"`

	tolerance *kvdpb.FaultTolerance
}

// show prints the plan in human-readable form.
func (p *movePlan) show(out io.Writer) error {
	columns := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	line := func(name, format string, args ...any) {
		fmt.Fprintf(columns, "%s\t%s\n", name, oneLine(fmt.Sprintf(format, args...)))
	}
	s, b := &p.Source, &p.Standby
	kind := "etcd"
	if s.Kvd {
		kind = "kvd, compatible with etcd"
	}
	line("Source", "%s %s at %s", kind, strings.Join(distinct(s.Versions), " and "), s.Endpoints)
	line("", "%s, %s (%s with free pages), %s, auth %s", many(s.Keys, "key"), showSize(s.InUse), showSize(s.Bytes), many(s.Leases, "lease"), onOff(s.Auth))
	line("", "revision %d, history from revision %d, %s writes per second", s.Revision, s.Beginning, showRate(s.WritesPerSecond))
	line("Cluster", "%s, level %d, %s free", many(b.Members, "member"), b.Level, showSize(b.Free))
	if b.tolerance != nil {
		line("", "survives %s", many(b.Failures, "member failure"))
	}
	line("Copy", "about %s, staged in %s (%s free)", showSpan(int64(p.Seconds)), p.Dir, showSize(p.DirFree))
	line("Switch", "clients cannot write for %s", pauseWords(s.Kvd))
	if err := columns.Flush(); err != nil {
		return err
	}
	var text strings.Builder
	list := func(title string, lines []string) {
		if len(lines) > 0 {
			text.WriteString("\n" + title + "\n")
		}
		for _, l := range lines {
			text.WriteString("- " + oneLine(l) + "\n")
		}
	}
	list("What will change", p.Differs)
	list("Blockers", p.Against)
	if len(p.Against) == 0 {
		text.WriteString("\nNo blockers found. Next: " + p.cluster.Command("migrate start --from %s", oneLine(s.Endpoints)) + "\n")
	}
	_, err := io.WriteString(out, text.String())
	return err
}

func onOff(on bool) string {
	if on {
		return "on"
	}
	return "off"
}

func pauseWords(kvd bool) string {
	if kvd {
		return "about 10 s"
	}
	return "1 to 3 s"
}

func distinct(all []string) (some []string) {
	seen := map[string]bool{}
	for _, one := range all {
		if !seen[one] {
			some = append(some, one)
		}
		seen[one] = true
	}
	return some
}
