package node

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/admission/pacer"
	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// hashEvery is the minimum interval between two hashes of the cluster's data.
const hashEvery = time.Minute

// hashPace makes hashes rarer in a large cluster, because each one reads all keys.
var hashPace = pacer.Pace{Idle: 0.002, MinRest: hashEvery}

// hashes collects hashes of the cluster's data, computed by the cluster at revisions where log
// files end. They are stored in the backup, so that verification can find errors that file
// checksums cannot.
type hashes struct {
	mu struct {
		sync.Mutex
		reached int64
		told    []*kvdpb.ArchiveHash
	}
}

// reach records the revision at which the newest log file ends. The next hash of the cluster's data
// is computed at that revision.
func (h *hashes) reach(revision int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.reached = revision
}

// take returns the hashes to include in the next log file.
func (h *hashes) take() []*kvdpb.ArchiveHash {
	h.mu.Lock()
	defer h.mu.Unlock()
	told := h.mu.told
	h.mu.told = nil
	return told
}

func (h *hashes) run(ctx context.Context, a *Archiver) error {
	var last int64
	for delay := hashEvery; timeutil.Sleep(ctx, delay); {
		h.mu.Lock()
		revision := h.mu.reached
		h.mu.Unlock()
		if revision == last {
			continue
		}
		began := time.Now()
		sum, err := a.cfg.Hash(ctx, revision)
		delay = hashPace.Rest(time.Since(began))
		if err != nil {
			a.log.Debug("no hash of the state goes with the continuous backup", zap.Int64("revision", revision), zap.Error(err))
			continue
		}
		last = revision
		h.mu.Lock()
		h.mu.told = append(h.mu.told, &kvdpb.ArchiveHash{Revision: revision, Sum: sum})
		h.mu.Unlock()
	}
	return ctx.Err()
}
