package historycmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/history"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// searches reports whether the undo has no time yet, and so must find a deletion.
func (u *undoRun) searches() bool { return u.to == "" && u.req.To == 0 }

// findDeletion sets the revision to restore to the one before the deletion of the key or namespace.
func (u *undoRun) findDeletion(ctx context.Context, versions history.Versions) error {
	what := output.FormatKey(u.req.Key)
	if len(u.req.Key) == 0 {
		what = "namespace " + output.OneLine(u.req.Namespace)
	}
	all := versions
	if u.etcd != nil {
		all = u.etcd.store.Versions(ctx, versions)
	}
	found, err := u.lastDeletion(all)
	unseen := errors.Is(err, history.ErrUnseen)
	if unseen {
		found, err = u.lastDeletion(versions)
	}
	before := found.Began - 1
	for _, g := range u.gaps {
		unseen = unseen || found.Began <= g.LastLost
		if g.FirstLost <= before && before <= g.LastLost {
			before, unseen = g.FirstLost-1, true
		}
	}
	switch {
	case err == nil && unseen:
		return fmt.Errorf("cannot tell when %s was last deleted: %w. Give the time with --to. "+
			"To undo the last deletion that the history shows, add --to-rev %d --deleted-only", what, history.ErrUnseen, before)
	case errors.Is(err, history.ErrNoDeletion):
		return fmt.Errorf("cannot find when %s was deleted: %w. Check the name, or give the time with --to", what, err)
	case errors.Is(err, history.ErrDeletionTooOld):
		return fmt.Errorf("cannot restore %s: %w. Use --from with a backup that is older than revision %d", what, err, found.Began)
	case err != nil:
		return err
	case found.Over:
		return fmt.Errorf("%s exists again since its deletion at revision %d. To undo that deletion anyway, add --to-rev %d, "+
			"and --deleted-only to keep existing keys", what, found.Began, found.Began-1)
	}
	fmt.Fprintf(u.messages, "The deletion of %s began at revision %d.\n", what, found.Began)
	u.req.To, u.req.DeletedOnly = before, true
	return nil
}

func (u *undoRun) lastDeletion(versions history.Versions) (history.Deletion, error) {
	if len(u.req.Key) > 0 {
		return history.FindDeletion(versions, u.req.Key)
	}
	return history.FindNamespaceDeletion(versions, commonPrefix(u.req), u.req.Namespace)
}

// findDeletionInBackup is findDeletion for the backup that ends with newest.
func (u *undoRun) findDeletionInBackup(ctx context.Context, newest archive.Wanted) error {
	if u.etcd == nil {
		// A kvd cluster has the later revisions in its own history.
		if own, _ := u.lastDeletion(clusterVersions(ctx, u.history)); own.Began > newest.Revision {
			return fmt.Errorf("the last deletion began at revision %d, but the backup ends at revision %d: omit --from, or give the time with --to",
				own.Began, newest.Revision)
		}
	}
	return u.findDeletion(ctx, backupVersions(ctx, newest))
}

// clusterVersions reads versions from the history of a kvd cluster or standby.
func clusterVersions(ctx context.Context, client kvdpb.HistoryClient) history.Versions {
	return func(key []byte) iter.Seq2[history.Version, error] {
		return func(yield func(history.Version, error) bool) {
			for req := (&kvdpb.HistoryVersionsRequest{Key: key, Values: true}); ; {
				resp, err := client.Versions(ctx, req)
				if err != nil {
					yield(history.Version{}, err)
					return
				}
				for _, v := range resp.Versions {
					if !yield(history.VersionOf(key, v), nil) {
						return
					}
				}
				if req.Before = resp.Next; req.Before == 0 {
					return
				}
			}
		}
	}
}

// backupVersions reads versions from a backup, from one base snapshot back to the next.
func backupVersions(ctx context.Context, newest archive.Wanted) history.Versions {
	return func(key []byte) iter.Seq2[history.Version, error] {
		return func(yield func(history.Version, error) bool) {
			before := newest.Revision + 1
			for w := (archive.Wanted{From: newest.From, Catalog: newest.Catalog, Revision: newest.Revision}); w.Revision > 0; {
				var found []history.Version
				var err error
				w.Revision, err = archive.ReadVersions(ctx, w, key, cli.TempDir(), func(v *kvdpb.HistoryVersion) {
					found = append(found, history.VersionOf(key, v))
				})
				if err != nil {
					yield(history.Version{}, err)
					return
				}
				slices.SortFunc(found, func(a, b history.Version) int { return cmp.Compare(b.Revision, a.Revision) })
				for _, v := range found {
					if v.Revision < before && !yield(v, nil) {
						return
					}
					before = min(before, v.Revision)
				}
			}
		}
	}
}
