package traffic

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/kvd-io/kvd/tests/history"
)

// Judge runs all checks of package history on the recorded requests and watches. Set complete if
// every watch had time to catch up. Otherwise, operations with revisions beyond the last watched
// event are not checked.
func (w *Watchers) Judge(complete bool) (report history.Report, watches int, err error) {
	all, done, open := w.Snapshot()
	log, err := history.NewLog(all)
	if err != nil {
		return report, 0, err
	}
	operations, leases := w.t.Recorder.Operations(), w.t.Recorder.Leases()
	if !complete {
		operations = slices.DeleteFunc(operations, func(op *history.Operation) bool { return op.Revision() > log.Last() })
		for _, watches := range [][]*history.Watch{all, done, open} {
			for i, w := range watches {
				watches[i] = w.Until(log.Last())
			}
		}
		for i, l := range leases {
			if l.Kind == history.Revoke && l.Revision > log.Last() {
				cut := *l
				cut.Outcome = history.Unknown
				leases[i] = &cut
			}
		}
	}
	var errs []error
	if report, err = history.Check(operations, leases, log); err != nil {
		errs = append(errs, err)
	}
	ev := &history.Evidence{Log: log, Operations: operations}
	for _, w := range done {
		errs = append(errs, history.CheckWatch(ev, w))
	}
	ev.Complete = complete
	for _, w := range append(all, open...) {
		errs = append(errs, history.CheckWatch(ev, w))
	}
	return report, len(all) + len(done) + len(open), errors.Join(errs...)
}

// Keep writes the recorded operations, lease calls and watches to JSON files in dir.
func (w *Watchers) Keep(dir string) error {
	all, done, open := w.Snapshot()
	var errs []error
	for name, v := range map[string]any{"operations": w.t.Recorder.Operations(), "leases": w.t.Recorder.Leases(), "watches": slices.Concat(all, done, open)} {
		b, err := json.Marshal(v)
		errs = append(errs, err, os.WriteFile(filepath.Join(dir, name+".json"), b, 0o600))
	}
	return errors.Join(errs...)
}
