package node

import (
	"context"
	"fmt"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/store"
	"github.com/kvd-io/kvd/internal/feature/backup/damage"
)

// loadMarkers reads the corruption markers: empty files in the backup storage with which earlier
// writers flagged corrupt backup files. It ignores a marker if the flagged file's size has changed,
// because that file has been replaced.
func (w *writer) loadMarkers(ctx context.Context) error {
	w.markers = map[string]string{}
	prefix, sizes := w.line.Prefix(), sizesOf(w.job.catalog())
	return w.store.List(ctx, prefix+damage.Dir, func(f store.File) error {
		m, ok := damage.Parse(strings.TrimPrefix(f.Name, prefix))
		if !ok {
			return nil
		}
		w.markers[m.File] = f.Name
		if size, present := sizes[m.File]; present && size == m.Size {
			w.record(func(v *inventory) { v.corrupt[m.File] = true })
			w.a.update(func(p *progress) {
				if m.Found.After(p.incidentAt) {
					p.incident, p.incidentAt = fmt.Sprintf("%s%s: %v", prefix, m.File, archive.ErrDamaged), m.Found
				}
			})
		}
		return nil
	})
}

// saveMarkers creates and removes corruption markers in the backup storage, so that exactly the
// files that are known to be corrupt have a marker. After a failure, the next call tries again.
func (w *writer) saveMarkers(ctx context.Context) {
	for name, marker := range w.markers {
		if !w.job.isCorrupt(name) && w.store.Remove(ctx, marker) == nil {
			delete(w.markers, name)
		}
	}
	for name, size := range sizesOf(w.job.catalog()) {
		if !w.job.isCorrupt(name) || w.markers[name] != "" {
			continue
		}
		marker := w.line.Prefix() + damage.Marker{Found: time.Now(), File: name, Size: size}.Name()
		if err := w.store.Put(ctx, marker, strings.NewReader(""), 0); err != nil {
			w.a.log.Info("cannot record that a file of the continuous backup is corrupt; will retry", zap.Error(err))
			return
		}
		w.markers[name] = marker
	}
}
