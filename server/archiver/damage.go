package archiver

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/store"
)

const (
	// markerDir holds an empty file TIME-SIZE-NAME for each file of a timeline that is known to be
	// corrupt, so that the next writer knows it too. Older releases ignore the directory.
	markerDir = "damaged/"
	// minBaseBytes is the size of the meta pages of a snapshot, and sectorBytes divides its size.
	minBaseBytes = 8 << 10
	sectorBytes  = 512
)

// truncated returns the files whose size no complete file has.
func truncated(c *archive.Catalog) (names []string) {
	for _, b := range c.Bases {
		if b.Size < minBaseBytes || !b.Sealed && b.Size%sectorBytes != sha256.Size {
			names = append(names, b.Name())
		}
	}
	for _, l := range c.Logs {
		if l.Size <= sha256.Size {
			names = append(names, l.Name())
		}
	}
	return names
}

// loadMarkers learns which files earlier writers found to be corrupt. A file whose size has changed
// since then was replaced.
func (w *writer) loadMarkers(ctx context.Context) error {
	w.markers = map[string]string{}
	prefix, sizes := w.line.Prefix()+markerDir, sizesOf(w.job.catalog())
	return w.store.List(ctx, prefix, func(f store.File) error {
		var ms, size int64
		var name string
		if _, err := fmt.Sscanf(strings.TrimPrefix(f.Name, prefix), "%d-%d-%s", &ms, &size, &name); err != nil {
			return nil
		}
		name = strings.Replace(name, "_", "/", 1)
		w.markers[name] = f.Name
		if now, present := sizes[name]; present && now == size {
			w.record(func(v *inventory) { v.corrupt[name] = true })
			w.a.update(func(p *progress) {
				if at := time.UnixMilli(ms); at.After(p.incidentAt) {
					p.incident, p.incidentAt = fmt.Sprintf("%s%s: %v", w.line.Prefix(), name, archive.ErrDamaged), at
				}
			})
		}
		return nil
	})
}

// saveMarkers makes the markers match the files that are known to be corrupt. After a failure, the
// next call tries again.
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
		marker := fmt.Sprintf("%s%s%d-%d-%s", w.line.Prefix(), markerDir, time.Now().UnixMilli(), size, strings.Replace(name, "/", "_", 1))
		if err := w.store.Put(ctx, marker, strings.NewReader(""), 0); err != nil {
			w.a.log.Info("cannot record that a file of the continuous backup is corrupt; will retry", zap.Error(err))
			return
		}
		w.markers[name] = marker
	}
}
