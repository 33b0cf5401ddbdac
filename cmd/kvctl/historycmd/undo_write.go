package historycmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// settleTime is how long Kubernetes must delete nothing before a deletion counts as canceled.
	settleTime = 3 * time.Second
	// maxRounds limits how often an undo looks for objects that Kubernetes has deleted meanwhile.
	maxRounds = 20
)

// undoWriter holds the state of the writes of one run.
type undoWriter struct {
	*undoRun
	// confirmed is the request whose plan the user has seen.
	confirmed *kvdpb.UndoRequest
	plan      *kvdpb.UndoPlan
	// racing is set if Kubernetes is still deleting the namespace, so that the undo takes several
	// rounds.
	racing bool
	// total sums up the progress of all rounds, and left counts the skipped keys.
	total *kvdpb.UndoProgress
	left  int
}

// write executes the undo and prints how to revert it, even if it is interrupted.
func (u *undoRun) write(ctx context.Context, plan *kvdpb.UndoPlan, racing bool) error {
	w := &undoWriter{undoRun: u, confirmed: proto.CloneOf(u.req), plan: plan, racing: racing, total: &kvdpb.UndoProgress{}}
	again := proto.CloneOf(u.req)
	again.Until = cmp.Or(u.untilStored, again.Until)
	if racing {
		again.Until = 0
	}
	finish := undoLine(u.cluster, again, u.fromFlags(u.reverses))
	tracker := activity.From(ctx)
	tracker.Phase("Writing keys")
	tracker.SetOutcome("The undo has stopped. Keys that it has already written keep their restored state. To finish the undo:\n  " + finish)
	err := w.round(ctx)
	if err == nil && racing {
		err = w.outlastDeletion(ctx)
	}
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		err = errors.New("the undo was interrupted")
	}
	switch {
	case err != nil && (w.total.First != 0 || u.etcd != nil && u.etcd.begun != 0):
		tracker.SetOutcome("") // the error is more precise
		return fmt.Errorf("%w\n%d of %s were written. To finish the undo:\n  %s\nTo reverse what was written:\n  %s",
			u.explain(err), w.total.Written, output.FormatCount(w.total.Total, "key"), finish, w.reversal(false))
	case err != nil:
		return u.explain(err)
	case w.total.First == 0 && w.left == 0:
		return errors.New("nothing was written: another client has restored the keys, or the request reached an older release. " +
			"Repeat the command to check")
	case u.asJSON:
		return nil
	}
	return showWritten(u.out, w.total, w.left, w.reversal(true))
}

// round writes the keys of the current request.
func (w *undoWriter) round(ctx context.Context) error {
	before := proto.CloneOf(w.total)
	return w.client.Write(ctx, w.sent(), func(m *kvdpb.UndoProgress) (err error) {
		if w.total.First == 0 && m.First != 0 && m.Written < m.Total {
			fmt.Fprintf(w.messages, "Writing, starting at revision %d.\n", m.First)
		}
		m.Written, m.Total = before.Written+m.Written, before.Total+m.Total
		m.First, m.Last = cmp.Or(before.First, m.First), max(before.Last, m.Last)
		w.total = m
		if w.racing && w.req.DeletedOnly {
			// The next round plans the terminating objects again.
			m.Left = slices.DeleteFunc(m.Left, func(d *kvdpb.UndoDifference) bool { return d.Change == kvdpb.UndoDifference_CHANGED })
		}
		activity.From(ctx).Count("Writing keys", m.Written, m.Total)
		if w.asJSON {
			err = output.WriteJSON(w.out, m)
		} else {
			err = showSkipped(w.out, m.Left, w.left)
		}
		w.left += len(m.Left)
		return err
	})
}

// outlastDeletion restores the objects of the namespace that Kubernetes has deleted since the plan
// was made, until Kubernetes has stopped deleting.
func (w *undoWriter) outlastDeletion(ctx context.Context) error {
	fmt.Fprintln(w.messages, "Checking that Kubernetes has stopped deleting.")
	settled := false
	for range maxRounds {
		w.req.Until, w.req.DeletedOnly = 0, true
		plan, err := w.client.Plan(ctx, w.sent())
		if err != nil {
			return err
		}
		switch keys := undoKeys(plan.Total); {
		case keys > 0:
			fmt.Fprintf(w.messages, "Restoring %s that the deletion has affected in the meantime.\n", output.FormatCount(keys, "key"))
			w.req.Until, settled = plan.Until, false
			err = w.round(ctx)
		case !settled:
			if settled = timeutil.Sleep(ctx, w.settleTime); !settled {
				err = ctx.Err()
			}
		case w.asJSON:
			return nil
		default: // a volume may have been lost in the meantime
			return showWarnings(w.out, slices.DeleteFunc(plan.Warnings, func(n *kvdpb.UndoNote) bool {
				return slices.ContainsFunc(w.plan.Warnings, func(shown *kvdpb.UndoNote) bool { return proto.Equal(n, shown) })
			}))
		}
		if err != nil {
			return err
		}
	}
	return errors.New("the namespace's objects are deleted again and again: stop the client that deletes them")
}

// reversal returns the command that reverts exactly the writes of this undo.
func (w *undoWriter) reversal(complete bool) string {
	req := proto.CloneOf(w.confirmed)
	if w.etcd == nil {
		req.To, req.Until, req.DeletedOnly, req.WithoutLease = w.total.First-1, w.total.Last, false, false
		req.WrittenByUndo = w.total.First != w.total.Last // other clients may have written between the undo's revisions
		return undoLine(w.cluster, req, "")
	}
	req.To, req.Until, req.DeletedOnly = w.etcd.begun, 0, req.DeletedOnly && w.reverses == 0
	if complete { // otherwise a write may have been applied without a response
		req.Until = w.total.Last
	}
	return undoLine(w.cluster, req, w.fromFlags(w.confirmed.To))
}
