package archive

import (
	"bytes"
	"context"
	"slices"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ReadVersions passes the versions of a key to fn, from the base snapshot that precedes w.Revision
// up to that revision. If a file is corrupt, a version may be passed twice. fn must not keep the
// value. dir holds temporary files.
//
// The result is the revision with which to read the versions before these, or 0 if the backup does
// not have them.
func ReadVersions(ctx context.Context, w Wanted, key []byte, dir string, fn func(*kvdpb.HistoryVersion)) (earlier int64, err error) {
	row := func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		if bytes.Equal(kv.Key, key) {
			fn(&kvdpb.HistoryVersion{Moment: &kvdpb.HistoryMoment{Revision: rev.Main}, Deleted: rev.Tombstone, Value: kv.Value})
		}
		return nil
	}
	_, err = w.read(ctx, dir, func(files plan, base *baseReader) error {
		earlier = files.base.Revision
		if _, _, err := w.Catalog.Without(func(name string) bool { return name == files.base.Name() }).BaseFor(earlier); err != nil || earlier >= w.Revision {
			earlier = 0
		}
		if err := base.state(ctx, key, w.Revision, row); err != nil {
			return err
		}
		logs := slices.DeleteFunc(files.logs, Log.Empty)
		return follow(ctx, w.From, w.Catalog.Timeline, logs, files.base.Revision, w.Revision, listener{row: row})
	})
	return earlier, err
}
