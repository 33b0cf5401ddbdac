package history

import (
	"context"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// objectsAtATime is how many Kubernetes objects are written in parallel.
	objectsAtATime = 16
	// reportEvery is the number of written or skipped keys between progress reports.
	reportEvery = 500
	// replaceTimeout limits the two writes that replace a Kubernetes object.
	replaceTimeout = time.Minute
)

// Write executes an undo and reports its progress to tell. req.Until must be set. After an error,
// the keys that were already written are not rolled back.
func Write(ctx context.Context, store Store, req Request, tell func(*kvdpb.UndoProgress) error) error {
	if req.Until == 0 {
		return ErrRevisions
	}
	begun, err := req.begin(ctx, store)
	if err != nil {
		return err
	}
	// Leave comparison.newest unset, so that this pass does not check which keys have changed since
	// req.Until. The compares in each write transaction detect those keys anyway.
	s := newSurvey(&comparison{store: store, req: req})
	if err := s.run(ctx); err != nil {
		return err
	}
	w := &writer{survey: s, tell: tell, begun: begun, noticed: time.Now().Add(noticeTime)}
	w.mu.progress.Total = s.keys + s.objects
	s.ownerGraph.arrange()
	s.existing, s.changed = nil, nil
	for level := s.ownerGraph.first; level <= s.ownerGraph.last; level++ {
		if err := w.level(ctx, level); err != nil {
			_ = w.report(false) // the caller needs the last revision to reverse the undo, but may be gone
			return err
		}
		if level < 0 {
			w.noticed = time.Now().Add(noticeTime)
		}
	}
	return w.report(true)
}

// writer holds the state of one call of Write.
type writer struct {
	*survey
	tell func(*kvdpb.UndoProgress) error
	// begun is the cluster's revision before the undo's first write.
	begun int64
	// noticed is when Kubernetes should have noticed the deletions to undo, and that the restored
	// namespaces are active again.
	noticed time.Time

	mu struct {
		sync.Mutex
		progress kvdpb.UndoProgress
		// told is the number of written keys at the last progress report.
		told int64
	}
}

// level writes the Kubernetes objects that have the given position in the write order (see
// ownerGraph.arrange). Level 0 also writes all keys that are not Kubernetes objects.
func (w *writer) level(ctx context.Context, level int) (err error) {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(objectsAtATime)
	// A failed write cancels the read below, so prefer the write's error as the root cause.
	defer func() {
		if failed := group.Wait(); failed != nil {
			err = failed
		}
	}()
	var part []*Difference
	var used partSize
	most := w.limit(partKeys)
	if w.whole() {
		most = w.limit(wholeKeys)
	}
	for d, err := range w.differences(ctx) {
		switch {
		case err != nil:
			return err
		case d.Left != "":
			continue
		case d.object() != nil:
			if w.ownerGraph.level(d) == level {
				group.Go(func() error { return w.object(ctx, d) })
			}
			continue
		case level != 0:
			continue
		}
		if !used.take(d, most) {
			if err := w.part(ctx, part); err != nil {
				return err
			}
			part = nil
		}
		part = append(part, d)
	}
	return w.part(ctx, part)
}

// object writes one Kubernetes object. It deletes the current object first if that is necessary
// (see Difference.replaced).
func (w *writer) object(ctx context.Context, d *Difference) error {
	if o := d.object(); o.canStall() || o.kind == "Deployment" {
		timeutil.Sleep(ctx, time.Until(w.noticed)) // if ctx ends, the write fails
	}
	if !d.replaced() {
		return w.part(ctx, []*Difference{d})
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	// An interruption between the two writes would leave neither object.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), replaceTimeout)
	defer cancel()
	remove := &Difference{Key: d.Key, Now: d.Now, now: d.now, step: true, stalled: d.stalled}
	if err := w.part(ctx, []*Difference{remove}); err != nil {
		return err
	}
	if remove.Left != "" {
		return nil
	}
	if d.stalled && d.now.kind == "Job" {
		timeutil.Sleep(ctx, noticeTime) // its controller must find it missing
	}
	return w.part(ctx, []*Difference{{Key: d.Key, Then: d.Then, Lease: d.Lease, then: d.then}})
}

// alreadyRestored lowers the total in the progress report by the number of keys that another client
// has already restored.
func (w *writer) alreadyRestored(keys int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.progress.Total -= int64(keys)
}

// wrote records that keys were written within the revisions first to last.
func (w *writer) wrote(first, last int64, keys int) error {
	w.mu.Lock()
	p := &w.mu.progress
	p.Written += int64(keys)
	if p.First == 0 || first < p.First {
		p.First = first
	}
	p.Last = max(p.Last, last)
	// Report progress immediately after the first write. The client needs that write's revision to
	// reverse a partial undo if the connection breaks.
	due := p.Written > 0 && w.mu.told == 0 || p.Written-w.mu.told >= reportEvery
	w.mu.Unlock()
	if due {
		return w.report(false)
	}
	return nil
}

// leave records that keys from the plan are skipped for the reason why. It sends a progress report
// once enough skipped keys have accumulated.
func (w *writer) leave(all []*Difference, why string) error {
	w.mu.Lock()
	for _, d := range all {
		d.Left = why
		w.mu.progress.Left = append(w.mu.progress.Left, d.Message(0))
	}
	due := len(w.mu.progress.Left) >= reportEvery
	w.mu.Unlock()
	if due {
		return w.report(false)
	}
	return nil
}

func (w *writer) report(done bool) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	p := &w.mu.progress
	w.mu.told = p.Written
	m := &kvdpb.UndoProgress{Written: p.Written, Total: p.Total, First: p.First, Last: p.Last, Left: p.Left, Done: done}
	p.Left = nil
	return w.tell(m)
}

const (
	// headsAtATime limits the keys that one transaction reads without their values. valuesAtATime
	// limits the keys that it reads with their values.
	headsAtATime  = 500
	valuesAtATime = 16
)

// unchanged rereads a batch of keys after the transaction that writes them has failed a compare. It
// returns the keys that have not changed since Request.Until, the last revision to undo, and the
// namespaces that are still terminating.
//
// A changed key counts as restored if it already has the desired value. Otherwise it counts as
// skipped. The parameter "lost" is true if an earlier attempt got no response, so that the undo
// itself may have written the desired value.
func (w *writer) unchanged(ctx context.Context, part []*Difference, lost bool) (same []*Difference, err error) {
	heads, _, err := w.present(ctx, part, headsAtATime, true)
	if err != nil {
		return nil, err
	}
	var others []*Difference
	for i, d := range part {
		if d.unchangedSinceUntil(heads[i]) {
			same = append(same, d)
		} else {
			others = append(others, d)
		}
	}
	values, newest, err := w.present(ctx, others, valuesAtATime, false)
	if err != nil {
		return nil, err
	}
	var changed, done []*Difference
	written := int64(0)
	for i, d := range others {
		switch {
		case d.isRestored(values[i]) && (lost || !d.stalled): // a client may have deleted it on purpose
			done = append(done, d)
			written = max(written, values[i].GetModRevision())
		case d.stillTerminating(values[i]):
			d.Now = values[i]
			same = append(same, d)
		default:
			changed = append(changed, d)
		}
	}
	if err := w.leave(changed, leftSince); err != nil {
		return nil, err
	}
	switch {
	case len(done) == 0:
		return same, nil
	case !lost:
		w.alreadyRestored(counted(done))
		return same, nil
	case written > w.begun:
		return same, w.wrote(written, written, counted(done))
	}
	// The earlier attempt, whose response was lost, only deleted keys. A read does not show at
	// which revision a key was deleted. So report all revisions since the undo began as possibly
	// written.
	return same, w.wrote(w.begun+1, newest, counted(done))
}

// present reads the current versions of keys in batches. Missing keys are nil.
func (w *writer) present(ctx context.Context, part []*Difference, atATime int, keysOnly bool) (found []*mvccpb.KeyValue, newest int64, err error) {
	for some := range slices.Chunk(part, atATime) {
		req := &pb.TxnRequest{}
		for _, d := range some {
			get := &pb.RangeRequest{Key: d.Key, KeysOnly: keysOnly}
			req.Success = append(req.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}})
		}
		resp, err := w.store.Txn(ctx, req)
		if err != nil {
			return nil, 0, err
		}
		newest = resp.Header.Revision
		for _, r := range resp.Responses {
			var kv *mvccpb.KeyValue
			if kvs := r.GetResponseRange().GetKvs(); len(kvs) > 0 {
				kv = kvs[0]
			}
			found = append(found, kv)
		}
	}
	return found, newest, nil
}
