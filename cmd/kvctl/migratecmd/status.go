package migratecmd

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/feature/migrate"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const moveStatusHelp = `Shows the progress of a migration: the phase, the estimated time left, the standby's lag, the
process that is replicating, the last comparison, and the next command to run. You can run it from
any machine.

The source's state is included if the source is reachable. Set --from and the related flags if the
source requires a user or certificates.`

func newMigrateStatusCommand(global *command.GlobalFlags) *cobra.Command {
	var m *move
	watch := false
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Shows the progress of a migration",
		Long:  moveStatusHelp,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			defer m.close()
			if err := m.connectTo(cmd); err != nil {
				return err
			}
			failed := m.connectFrom(cmd)
			show := func(ctx context.Context, out io.Writer) error {
				s, err := m.status(ctx, failed)
				if err != nil {
					return m.advise(err)
				}
				if global.OutputFormat == "json" {
					return json.NewEncoder(out).Encode(s)
				}
				return s.show(out)
			}
			if watch {
				return output.Redraw(cmd.Context(), cmd.OutOrStdout(), show)
			}
			return show(cmd.Context(), cmd.OutOrStdout())
		},
	}
	m = newMove(cmd, global)
	cmd.Flags().BoolVar(&watch, "watch", false, "refresh every 2 seconds until interrupted")
	return cmd
}

// moveStatus is the result of `migrate status`, and its JSON output. Unknown numbers are -1.
type moveStatus struct {
	// Phase is "none", "saving", "copying", "following", "switched" or "returned". "returned" means
	// that the migration was rolled back: the source or another etcd cluster has taken over from
	// this cluster.
	Phase string  `json:"phase"`
	Done  int64   `json:"done"`
	Total int64   `json:"total"`
	Left  float64 `json:"left_seconds"`
	// Source lists the source's endpoints, and SourceCluster is its cluster ID.
	Source        string `json:"source"`
	SourceCluster string `json:"source_cluster_id"`
	// SourceClosed is set if the source is fenced against writes. SourceFed is set if the source
	// accepts only the writes that `kvctl migrate back` replicates to it. SourceError is the reason
	// why the source could not be queried.
	SourceClosed   bool   `json:"source_closed"`
	SourceFed      bool   `json:"source_fed"`
	SourceError    string `json:"source_error,omitempty"`
	SourceRevision int64  `json:"source_revision"`
	Revision       int64  `json:"revision"`
	Behind         int64  `json:"behind"`
	// Lag is the number of seconds since the standby was last known to be up to date. It is 0
	// unless the standby is lagging.
	Lag float64 `json:"lag_seconds"`
	// RolledBack is set if the source has lost revisions that the standby has.
	RolledBack bool `json:"source_rolled_back"`
	// FedBy is the host and process that last replicated to the standby. FedAgo is the number of
	// seconds since that process last reported progress.
	FedBy  string  `json:"fed_by"`
	FedAgo float64 `json:"fed_seconds_ago"`
	// Compared is the result of the last comparison of the standby with the source. It is omitted
	// if there has been none.
	Compared *comparedJSON `json:"compared,omitempty"`
	Next     string        `json:"next"`
	// SourceForeign is set if another migration has fenced or reserved the source.
	SourceForeign bool `json:"source_foreign"`
	// RollbackProblem is the reason why the etcd of `kvctl migrate back` is not in sync.
	// RollbackLost is set if it can no longer catch up.
	RollbackProblem string `json:"rollback_problem,omitempty"`
	RollbackLost    bool   `json:"rollback_lost"`

	cluster textutil.CommandTarget
	from    otherSide
	// foreign explains SourceForeign. unclaimed means that the source's fence names no owner.
	foreign   error
	unclaimed bool
	// migratedOn means that this cluster is fenced as the source of a later migration.
	migratedOn bool
	// rollingBack means that a rollback has fenced this cluster, but no etcd has taken over.
	rollingBack bool
	// byMembers means that the standby's members replicate, and report in `standby status`.
	byMembers bool
}

type comparedJSON struct {
	Keys       int64   `json:"keys"`
	First      int64   `json:"first_revision"`
	Last       int64   `json:"last_revision"`
	Difference string  `json:"difference"`
	Ago        float64 `json:"seconds_ago"`
}

// silent is how long a replicator may go without reporting before it counts as stopped.
const silent = 15 * time.Second

// status queries both clusters. failed is the error from connecting to the source, if any.
func (m *move) status(ctx context.Context, failed error) (*moveStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, m.global.CommandTimeOut)
	defer cancel()
	id, err := migrateclient.Identify(ctx, m.to)
	if err != nil {
		return nil, err
	}
	s := moveStatusOf(id.Status, m.cluster)
	s.from = m.from
	if s.Phase == phaseNone {
		s.noteRollback(id.Status)
		return s, nil
	}
	if s.Phase == phaseSwitched {
		own, err := fence.Read(ctx, m.to)
		if err != nil {
			return nil, err
		}
		if s.migratedOn = slices.ContainsFunc(own.Claims, alarmid.Forward.Has); own.Stands() && !s.migratedOn {
			s.Phase, s.rollingBack = phaseReturned, own.RollingBack()
		}
	}
	if failed == nil {
		failed = s.querySource(ctx, m.source, id)
	}
	if failed != nil {
		s.SourceError = failed.Error()
	}
	s.SourceForeign = s.foreign != nil
	s.advise(id.Status)
	if (s.Phase == phaseSwitched && !s.migratedOn) || s.rollingBack {
		s.noteRollback(id.Status)
	}
	return s, nil
}

// noteRollback adds the problem that `migrate back` has last reported, if any.
func (s *moveStatus) noteRollback(now *kvdpb.StandbyStatus) {
	if p := migrate.RollbackProblem(now.Rollback, time.UnixMilli(now.NowMs), s.cluster); p != nil {
		s.RollbackProblem, s.RollbackLost = p.What, now.Rollback.Lost
		if !s.rollingBack {
			s.Next = p.Advice + " " + p.Command
		}
	}
}

const (
	phaseNone     = "none"
	phaseSwitched = "switched"
	phaseReturned = "returned"
)

// moveStatusOf builds the migration status from the destination's report alone, without querying
// the source.
func moveStatusOf(now *kvdpb.StandbyStatus, cluster textutil.CommandTarget) *moveStatus {
	ago := func(at int64) float64 { return max(time.Duration(now.NowMs-at)*time.Millisecond, 0).Seconds() }
	s := &moveStatus{Phase: phaseNone, SourceRevision: -1, Behind: -1, FedAgo: -1, cluster: cluster}
	s.Next = cluster.Command("migrate check --from <URLs>")
	if o := migrateclient.Replaced(now); o != nil {
		s.Phase, s.Source, s.SourceCluster, s.Revision = phaseSwitched, o.Name, fmt.Sprintf("%x", o.Source), o.Revision
		return s
	}
	b := now.Standby
	if b == nil {
		return s
	}
	s.Source, s.SourceCluster, s.Revision = b.Name, fmt.Sprintf("%x", b.Source), now.Reached
	s.Phase = string(migrateclient.Following)
	if now.Copying || now.Reached <= 1 {
		s.Phase = string(migrateclient.Copying)
	}
	if b.Follower != nil && b.Feeder == b.Follower.Feeder {
		s.byMembers = true
		if len(b.Gaps) > 0 && b.Gaps[0].FromMs == 0 && b.Gaps[0].UntilMs == 0 {
			s.Phase = string(migrateclient.Copying)
		}
	} else if p := b.Progress; p != nil {
		switch {
		case p.Phase == string(migrateclient.Lagging):
			s.Lag = ago(p.AtMs - p.ElapsedMs)
		case p.Phase != string(migrateclient.Following):
			s.Phase = p.Phase
		}
		s.Done, s.Total, s.FedBy, s.FedAgo = p.Done, p.Total, p.Feeder, ago(p.AtMs)
		s.Left = migrateclient.Progress{Phase: migrateclient.Phase(s.Phase), Done: p.Done, Total: p.Total,
			Elapsed: time.Duration(p.ElapsedMs) * time.Millisecond}.Left().Seconds()
	}
	if c := b.Comparison; c != nil {
		s.Compared = &comparedJSON{c.Keys, c.First, c.Last, c.Difference, ago(c.AtMs)}
	}
	return s
}

// querySource queries the source cluster, and adds its revision and whether its writes are blocked
// to the status.
func (s *moveStatus) querySource(ctx context.Context, client *clientv3.Client, id migrateclient.Identity) error {
	owner := id.Owner()
	state, err := fence.Read(ctx, client)
	if err != nil {
		return err
	}
	s.SourceClosed, s.foreign, s.unclaimed = state.Stands(), owner.Check(state), state.Unclaimed()
	reservation, err := fence.ReadReservation(ctx, client)
	if err != nil || s.Phase == phaseSwitched || s.Phase == phaseReturned {
		s.foreign = cmp.Or(s.foreign, reservation.Check(id.Status.GetIncarnation()))
		s.SourceFed = reservation.Active && s.foreign == nil
		return err
	}
	if reservation.Active {
		s.foreign = fence.ErrReserved
	}
	resp, err := client.Get(ctx, "\x00kvd", clientv3.WithCountOnly())
	if err != nil {
		return err
	}
	if id := fmt.Sprintf("%x", resp.Header.ClusterId); id != s.SourceCluster {
		s.SourceClosed, s.foreign = false, nil
		return fmt.Errorf("the endpoints belong to cluster %s, not to the source: check --from", id)
	}
	s.SourceRevision = resp.Header.Revision
	s.Behind = max(s.SourceRevision-s.Revision, -1)
	s.RolledBack = s.Behind < 0
	return nil
}

// advise sets Next to the step that the operator should take next.
func (s *moveStatus) advise(now *kvdpb.StandbyStatus) {
	step := func(name string) string { return s.cluster.Command("migrate %s", name) }
	back := step("back --to " + output.ShellWord(s.Source) + s.from.credentialFlags("to"))
	switch {
	case s.migratedOn:
		s.Next = "leave this cluster fenced: it is the source of a later migration; check the migration status of that destination"
	case s.rollingBack:
		s.Next = "if the rollback was interrupted, finish it with " + back + " --switch; " +
			"to cancel it instead, make sure that no client uses the etcd, and run " + s.cluster.Command("alarm disarm")
	case s.Phase == phaseReturned && s.SourceFed:
		s.Next = "leave this cluster fenced; if a rollback to the source was interrupted, finish it with " + back + " --switch"
	case s.Phase == phaseReturned:
		s.Next = "leave this cluster fenced, or two clusters will accept writes"
	case s.Phase == phaseSwitched && s.foreign != nil:
		s.Next = "leave the source as it is; only if the clients use this cluster, keep a rollback path with " + back + " --clients-moved --force"
	case s.Phase == phaseSwitched && s.SourceFed:
		s.Next = "keep " + back + " running for as long as you may need to roll back; add --switch to roll back"
	case s.Phase == phaseSwitched:
		s.Next = "once no client uses the source, run " + back + " --clients-moved"
	case s.foreign != nil:
		s.Next = foreignAdvice(s.foreign)
	case s.unclaimed:
		s.Next = "the fence names no owner, so make sure that no other standby has taken over; only then run " + step("abort")
	case now.Standby.Incomplete && s.SourceClosed:
		s.Next = step("abort") + ", then start over with a new cluster: this one may be missing data after kvctl recover or --force-new-cluster"
	case now.Standby.Incomplete:
		s.Next = "start over with a new cluster: this one may be missing data after kvctl recover or --force-new-cluster"
	case s.RolledBack, s.Compared != nil && s.Compared.Difference != "":
		s.Next = step("abort") + ", then " + step("start") + " with a new cluster"
	case s.SourceClosed:
		s.Next = step("switch") + ", or " + step("abort") + " to allow writes at the source again"
	case s.byMembers:
		s.Next = step("switch") + ", once " + s.cluster.Command("standby status") + " shows that the standby is current"
	case s.FedAgo < 0 || s.FedAgo > silent.Seconds():
		s.Next = step("start") + ": nobody feeds the standby"
	case s.Phase != string(migrateclient.Following):
		s.Next = "wait until the initial copy is complete"
	case s.Lag > 0:
		s.Next = "wait for the standby to catch up; if it does not, check the source and the output of " + step("start")
	case s.Compared == nil:
		s.Next = step("verify")
	default:
		s.Next = step("switch")
	}
}

// show prints the status as text.
func (s *moveStatus) show(out io.Writer) error {
	columns := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	line := func(name, format string, args ...any) {
		fmt.Fprintf(columns, "%s\t%s\n", name, output.OneLine(fmt.Sprintf(format, args...)))
	}
	switch s.Phase {
	case phaseNone:
		line("Phase", "no move: the cluster has never been a standby")
	case phaseSwitched:
		line("Phase", "switched: the cluster has taken the source's place after revision %d", s.Revision)
	case phaseReturned:
		if s.SourceFed || s.rollingBack {
			line("Phase", "returned: the cluster rejects writes, but the source has not taken over")
			break
		}
		line("Phase", "returned: an etcd has taken the cluster's place again, and the cluster rejects writes")
	case string(migrateclient.Following):
		line("Phase", "following, at revision %d", s.Revision)
	default:
		line("Phase", "%s  %s", s.Phase, showBar(s.Done, s.Total, s.Left))
	}
	if s.Phase != phaseNone {
		line("Source", "%s (cluster %s)", s.Source, s.SourceCluster)
		switch {
		case s.SourceError != "":
			line("", "cannot query the source: %s", s.SourceError)
		case s.foreign != nil:
			line("", "%v", s.foreign)
		case s.SourceClosed:
			line("", "its writes are stopped")
		case s.SourceFed && s.RollbackLost:
			line("", "it is reserved for a rollback; no other client may write to it")
		case s.SourceFed:
			line("", "%s keeps it in sync while it runs; no other client may write to it", s.cluster.Command("migrate back"))
		case s.Phase == phaseReturned:
			line("", "it accepts writes")
		case s.Phase == phaseSwitched:
			line("", "it accepts WRITES, which are not replicated to this cluster")
		case s.RolledBack:
			line("", "at revision %d, below the standby's: it has lost writes, and the standby has diverged", s.SourceRevision)
		default:
			line("", "at revision %d; the standby is %d revisions behind", s.SourceRevision, s.Behind)
		}
	}
	if s.RollbackProblem != "" {
		line("Rollback", "%s", s.RollbackProblem)
	}
	if s.Lag > 0 {
		line("Lag", "at least %s", output.FormatSeconds(int64(s.Lag)))
	}
	if s.FedBy != "" {
		line("Fed by", "%s, %s ago", s.FedBy, output.FormatSeconds(int64(s.FedAgo)))
	}
	if c := s.Compared; c != nil {
		line("Compared", "%s", c.words())
	}
	line("Next", "%s", s.Next)
	return columns.Flush()
}

func (c *comparedJSON) words() string {
	if c.Difference != "" {
		return fmt.Sprintf("%s ago: %s", output.FormatSeconds(int64(c.Ago)), c.Difference)
	}
	return fmt.Sprintf("%s ago: all %d keys were the same, at revisions %d to %d", output.FormatSeconds(int64(c.Ago)), c.Keys, c.First, c.Last)
}

// showBar formats a progress bar with the estimated remaining time.
func showBar(done, total int64, left float64) string {
	const width = 30
	if total <= 0 {
		return "not started"
	}
	share := min(max(float64(done)/float64(total), 0), 1)
	full := int(share * width)
	text := fmt.Sprintf("[%s%s] %.0f %%", strings.Repeat("=", full), strings.Repeat(" ", width-full), share*100)
	if left > 0 {
		text += fmt.Sprintf(", %s left", output.FormatSeconds(int64(left+0.5)))
	}
	return text
}

// standbyCheckTimeout limits the check, before a snapshot is saved, of whether the cluster is a
// standby. Without it, a cluster that has lost quorum would delay the snapshot.
const standbyCheckTimeout = time.Second

// IncompleteCopyNote returns an explanation if the cluster is a standby that has not finished its
// initial copy, and otherwise "". A snapshot of such a standby matches an earlier revision of the
// source cluster, so it may lack the source's later writes.
func IncompleteCopyNote(ctx context.Context, conn grpc.ClientConnInterface) string {
	ctx, cancel := context.WithTimeout(ctx, standbyCheckTimeout)
	defer cancel()
	now, err := kvdpb.NewStandbyAdminClient(conn).Status(ctx, &kvdpb.StandbyStatusRequest{})
	if err != nil {
		return ""
	}
	if phase := migrateclient.Phase(moveStatusOf(now, textutil.HostCluster).Phase); phase != migrateclient.Saving && phase != migrateclient.Copying {
		return ""
	}
	return fmt.Sprintf("this cluster is a standby whose copy is incomplete: the snapshot may lack all writes of %s after revision %d",
		output.OneLine(now.Standby.Name), now.Reached)
}
