package migratecmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
)

const switchHelp = `Cuts over from the source cluster to the standby:

  1. Waits until the standby has nearly caught up, and compares all keys.
  2. Stops all writes at the source.
  3. Copies and compares the last writes.
  4. Enables writes on the standby, which continues with the next revision.

Writes pause for 1 to 3 seconds, or for about 10 seconds if the source is kvd.

The source accepts writes again if a step fails, if the pause exceeds --max-pause, or if you
interrupt the command. If the command is killed during the pause, run it again or run kvctl migrate
abort. After the cutover, the source keeps rejecting writes, so that no client writes to it by
mistake. A kvd source also rejects linearizable reads, watches and lease renewals.

An etcd source cannot reject those, so a client that stays there would read stale data and keep a
lock that another client can acquire. The command therefore refuses while the etcd has leases,
watches or requests, unless kvd proxy is in use or you set --clients-moved.`

func newMigrateSwitchCommand(global *command.GlobalFlags) *cobra.Command {
	var m *move
	turn := migrateclient.Turn{MaxPause: 10 * time.Second}
	cmd := &cobra.Command{
		Use:   "switch",
		Short: "Cuts over from the source cluster to the standby",
		Long:  switchHelp,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if turn.MaxPause < 2*time.Second {
				return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--max-pause is %v: it must be at least 2s", turn.MaxPause))
			}
			reporter := newMoveReporter(cmd, global)
			defer m.close()
			if err := m.connectTo(cmd); err != nil {
				return err
			}
			if o := migrateclient.Replaced(m.now); o != nil {
				if err := m.checkUnfenced(cmd.Context()); err != nil {
					return err
				}
				reporter.write(map[string]any{"step": "switched", "revision": o.Revision})
				reporter.say("The cluster took the source's place after revision %d, %s ago.",
					o.Revision, output.FormatSeconds((m.now.NowMs-o.AtMs)/1000))
				return nil
			}
			if m.now.Standby == nil {
				return m.advise(&migrateclient.NoStandbyError{})
			}
			if err := m.connectFrom(cmd); err != nil {
				return err
			}
			replicator, err := m.replicator(&moveReporter{screen: reporter.screen, quiet: true})
			if err != nil {
				return err
			}
			m.warnIfUnclaimed(cmd)
			leftBehind := m.leftBehind(cmd.Context())
			turn.Client, turn.OnStep, turn.OnCompared = m.source, reporter.step, reporter.compared
			turn.HTTP = &http.Client{Transport: &http.Transport{TLSClientConfig: m.from.tls, DisableKeepAlives: true}}
			turned, err := replicator.Switch(cmd.Context(), turn)
			if err != nil {
				if cmd.Context().Err() != nil && (errors.Is(err, migrateclient.ErrNotSwitched) || errors.Is(err, migrateclient.ErrClosed)) {
					return &alwaysPrintedError{m.advise(err)}
				}
				return m.advise(err)
			}
			reporter.write(map[string]any{"step": "switched", "revision": turned.Revision, "pause_seconds": turned.Pause.Seconds(),
				"source_renews_leases": turned.SourceRenews, "left_behind": leftBehind})
			reporter.say("The cluster has taken the source's place after revision %d. "+
				"Writes were paused for %.1f s.\nPoint clients at the new endpoints. To be able to roll back, run: %s",
				turned.Revision, turned.Pause.Seconds(),
				m.cluster.Command("migrate back --to %s --clients-moved", migrateclient.SourceName(m.source)+m.from.credentialFlags("to")))
			for _, item := range leftBehind {
				reporter.say("Not copied: %s.", output.OneLine(item))
			}
			if turned.SourceRenews {
				reporter.say("The source still serves reads and renews leases: no client may use it directly.")
			}
			return nil
		},
	}
	m = newMove(cmd, global)
	m.addDir(cmd)
	cmd.Flags().DurationVar(&turn.MaxPause, "max-pause", turn.MaxPause,
		"abort the cutover if writes are paused for longer than this; 8s is added if the source is kvd")
	cmd.Flags().BoolVar(&turn.Uncompared, "no-verify", false, "skip comparing all keys before the pause")
	cmd.Flags().BoolVar(&turn.ClientsMoved, "clients-moved", false, "confirm that no client uses the source after the cutover, except through kvd proxy")
	return cmd
}

// checkRejectsClients fails if kvd would keep serving reads after a rollback.
func checkRejectsClients(ctx context.Context, kvd *clientv3.Client) error {
	can, err := fence.Capabilities(ctx, kvd)
	if err == nil && !can.GetStopsReads() {
		return errors.New("cannot roll back: below compatibility level 11, kvd keeps serving its clients stale data afterward\n" +
			"next: connect the clients through `kvd proxy`, or stop or move them; then confirm that with --clients-moved")
	}
	return err
}

// checkUnfenced fails if the destination has been fenced since its cutover.
func (m *move) checkUnfenced(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, m.global.CommandTimeOut)
	defer cancel()
	state, err := fence.Read(ctx, m.to)
	if state.Stands() {
		return fmt.Errorf("cannot cut over again: a rollback or a later migration has fenced this cluster; see `%s`", m.cluster.Command("migrate status"))
	}
	return err
}

// warnIfUnclaimed prints a warning if the standby can only assume that the source's fence is its
// own, which is the case after a cutover with an older kvctl.
func (m *move) warnIfUnclaimed(cmd *cobra.Command) {
	ctx, cancel := context.WithTimeout(cmd.Context(), m.global.CommandTimeOut)
	defer cancel()
	owner := migrateclient.Identity{Status: m.now}.Owner()
	if state, err := fence.Read(ctx, m.source); err == nil && state.Unclaimed() && owner.Check(state) == nil {
		fmt.Fprintln(cmd.ErrOrStderr(), "Warning: the source's fence names no owner, so it is treated as this standby's. "+
			"If another standby has taken over, two clusters will accept writes: keep clients away from the source and this standby.")
	}
}

// leftBehind lists what the source has that the migration does not copy, such as tenants and
// settings. If the query fails, it returns a general note instead of an error, so that the cutover
// can proceed.
func (m *move) leftBehind(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, m.global.CommandTimeOut)
	defer cancel()
	items, err := migrateclient.LeftBehind(ctx, m.source)
	if err != nil {
		return []string{"any tenants, backup, settings and rate limits of the source, which could not be listed: " + err.Error()}
	}
	return items
}

var stepWords = map[migrateclient.Step]string{
	migrateclient.Observing:   "No proxy is in use. Checking that the source has no clients. This stops any running migrate start.",
	migrateclient.Approaching: "Waiting for the standby to catch up.",
	migrateclient.Comparing:   "Comparing all keys.",
	migrateclient.Stopping:    "Stopping writes at the source.",
	migrateclient.Finishing:   "Copying the last writes.",
	migrateclient.Opening:     "Enabling writes on the standby.",
}

// step prints a step of the cutover.
func (t *moveReporter) step(s migrateclient.Step) {
	t.tracker.Phase("Cutting over")
	t.say("%s", stepWords[s])
	t.write(map[string]any{"step": s})
}

func newMigrateAbortCommand(global *command.GlobalFlags) *cobra.Command {
	var m *move
	cmd := &cobra.Command{
		Use:   "abort",
		Short: "Cancels a migration before the cutover",
		Long: `Stops any process that is replicating to the standby or cutting over to it, and allows writes at the
source again if this standby's cutover stopped them. Another migration's fence stays in place.

The cluster remains a standby, and kvctl migrate start resumes replication. To abandon the
migration, stop the standby's members and delete their data directories. To roll back after the
cutover, use kvctl migrate back.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := m.connectStandby(cmd); err != nil {
				return err
			}
			defer m.close()
			m.warnIfUnclaimed(cmd)
			ctx, cancel := context.WithTimeout(cmd.Context(), abortTimeout)
			defer cancel()
			err := migrateclient.Abort(ctx, m.source, m.to)
			reporter := newMoveReporter(cmd, global)
			switch {
			case errors.Is(err, fence.ErrForeign):
				reporter.say("Replication to the standby has stopped.")
				fmt.Fprintf(cmd.ErrOrStderr(), "Warning: the source was not reopened: %v\n", m.advise(err))
			case err != nil:
				return m.advise(err)
			case m.now.Standby.Incomplete:
				reporter.say("The source accepts writes. This standby may be missing data: start over with a new cluster.")
			case m.now.Standby.Follower != nil && !m.now.Standby.Follower.Stopped:
				reporter.say("The source accepts writes. The standby's members resume following it within a minute.")
			default:
				reporter.say("The source accepts writes, and nobody feeds the standby. Run %s to resume replication.",
					m.cluster.Command("migrate start"))
			}
			reporter.write(map[string]any{"aborted": true, "source_foreign": err != nil})
			return nil
		},
	}
	m = newMove(cmd, global)
	return cmd
}

// abortTimeout limits the requests of `migrate abort` to the source and the destination.
const abortTimeout = 30 * time.Second
