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
func (u *undoRun) findDeletion(versions history.Versions) (err error) {
	var found history.Deletion
	what := output.FormatKey(u.req.Key)
	if len(u.req.Key) > 0 {
		found, err = history.FindDeletion(versions, u.req.Key)
	} else {
		what = "namespace " + output.OneLine(u.req.Namespace)
		found, err = history.FindNamespaceDeletion(versions, commonPrefix(u.req), u.req.Namespace)
	}
	// A standby or a backup may not have the latest deletion yet.
	retry := ""
	if u.from != "" {
		retry = " If it was deleted only seconds ago, repeat the command."
	}
	switch {
	case errors.Is(err, history.ErrNoDeletion):
		return fmt.Errorf("cannot find when %s was deleted: %w.%s Check the name, or give the time with --to", what, err, retry)
	case errors.Is(err, history.ErrDeletionTooOld):
		return fmt.Errorf("cannot restore %s: %w. Use --from with a backup that is older than revision %d", what, err, found.Began)
	case err != nil:
		return err
	case found.Over:
		return fmt.Errorf("%s exists again since its deletion at revision %d.%s To undo that deletion anyway, add --to-rev %d, "+
			"and --deleted-only to keep existing keys", what, found.Began, retry, found.Began-1)
	}
	fmt.Fprintf(u.messages, "The deletion of %s began at revision %d.\n", what, found.Began)
	u.req.To, u.req.DeletedOnly = found.Began-1, true
	return nil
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
