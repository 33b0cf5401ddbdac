package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Difference is a key that differs between the source and the standby.
type Difference struct {
	Key []byte
	// Source and Standby are the key in each cluster, or nil if it does not exist there.
	Source, Standby *mvccpb.KeyValue
}

func (d *Difference) Error() string {
	show := func(kv *mvccpb.KeyValue) string {
		if kv == nil {
			return "nothing"
		}
		return fmt.Sprintf("version %d of revision %d with %d bytes", kv.Version, kv.ModRevision, len(kv.Value))
	}
	return fmt.Sprintf("key %q differs: the source has %s, the standby has %s", d.Key, show(d.Source), show(d.Standby))
}

// BesideError reports a difference between the source and the standby that is not about a single
// key: in the leases, the users and roles, the number of keys, or the revision.
type BesideError struct{ Text string }

func (e *BesideError) Error() string { return e.Text }

// Diverged reports whether an error means that the standby differs from its source.
func Diverged(err error) bool {
	_, key := errors.AsType[*Difference](err)
	_, beside := errors.AsType[*BesideError](err)
	return key || beside
}

// Verify compares the source with the standby like Compare, and also stores the result in the
// standby, which shows it in its status.
func Verify(ctx context.Context, from *source.Source, standby *clientv3.Client, share float64, tell func(Compared)) (Compared, error) {
	there := source.Open(source.Config{Client: standby})
	done, err := Compare(ctx, from, there, share, tell)
	if err != nil && !Diverged(err) {
		return done, err
	}
	return done, cmp.Or(err, Record(ctx, standby.ActiveConnection(), done, err))
}

// maxDifference limits the stored description of a difference, which may quote a long key.
const maxDifference = 1000

// Record stores the result of a comparison in the standby. difference is nil if there was none.
func Record(ctx context.Context, standby grpc.ClientConnInterface, done Compared, difference error) error {
	result := &kvdpb.StandbyComparison{Keys: done.Keys, First: done.First, Last: done.Last}
	if difference != nil {
		result.Difference = fmt.Sprintf("%.*s", maxDifference, difference.Error())
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	_, err := kvdpb.NewStandbyAdminClient(standby).Tell(ctx, &kvdpb.StandbyTellRequest{Comparison: result})
	return err
}

// Compared describes the keys that a comparison has found to be equal.
type Compared struct {
	// Keys is the number of keys compared so far, and Total estimates the number of all keys.
	Keys, Total int64
	// First and Last are the revisions at which the first and the last page of keys were compared.
	// They can differ, because each page is read at the standby's revision at that moment.
	First, Last int64
}

const (
	// besideTries is how many times leases, users and roles are compared before a mismatch is
	// reported. Unlike keys, they cannot be read at a fixed revision, so replication lag can cause
	// a temporary mismatch.
	besideTries = 10
	besidePause = 2 * time.Second
	// staleTries limits the attempts to compare a key range if its revision is compacted during the
	// read.
	staleTries = 100
)

// Compare is like CompareKeys, but also compares the leases, users and roles.
func Compare(ctx context.Context, from, standby *source.Source, share float64, tell func(Compared)) (Compared, error) {
	done, err := CompareKeys(ctx, from, standby, share, tell)
	if err != nil {
		return done, err
	}
	return done, compareBeside(ctx, from, standby)
}

// CompareKeys compares all keys of the source and the standby, one key range at a time. It reads
// each range at the standby's revision at that moment, so compactions do not limit how long it may
// run. It stops at the first difference, which it returns as a *Difference or *BesideError.
//
// The parameter "share", between 0 and 1, limits the load: it works for that fraction of the
// time and sleeps for the rest. The callback tell, if not nil, receives the progress after each
// range.
func CompareKeys(ctx context.Context, from, standby *source.Source, share float64, tell func(Compared)) (Compared, error) {
	state, err := from.State(ctx)
	if err != nil {
		return Compared{}, err
	}
	done := Compared{Total: state.Keys}
	for after := []byte(nil); ; {
		began := time.Now()
		span, err := compareSpan(ctx, from, standby, after)
		if err != nil {
			return done, err
		}
		done.Keys, done.Last = done.Keys+int64(span.keys), span.revision
		done.First = cmp.Or(done.First, span.revision)
		done.Total = max(done.Total, done.Keys)
		if !span.more {
			done.Total = done.Keys
		}
		if tell != nil {
			tell(done)
		}
		if !span.more {
			return done, nil
		}
		after = span.last
		if err := source.Sleep(ctx, time.Duration(float64(time.Since(began))*(1/share-1))); err != nil {
			return done, err
		}
	}
}

// span is a key range that is equal in both clusters.
type span struct {
	keys     int
	revision int64
	// more is true if more keys follow this range. In that case, last is the range's last key.
	last []byte
	more bool
}

// compareSpan compares one page of keys between the source and the standby. The page holds the keys
// that follow the given key. compareSpan retries if the revision that it reads has been compacted.
func compareSpan(ctx context.Context, from, standby *source.Source, after []byte) (*span, error) {
	for try := 1; ; try++ {
		s, err := spanOnce(ctx, from, standby, after)
		var compacted *source.CompactedError
		if !errors.As(err, &compacted) || try == staleTries {
			return s, err
		}
		// Wait for the standby to reach a revision that is not compacted.
		if err := source.Sleep(ctx, pollInterval); err != nil {
			return nil, err
		}
	}
}

func spanOnce(ctx context.Context, from, standby *source.Source, after []byte) (*span, error) {
	revision, err := standby.Revision(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkRevision(ctx, from, revision); err != nil {
		return nil, err
	}
	want, more, err := from.Span(ctx, revision, after, nil)
	if err != nil {
		return nil, err
	}
	s := &span{keys: len(want), revision: revision, more: more}
	if more {
		s.last = want[len(want)-1].Key
	}
	// Read the same key range from the standby. On the last page the range has no upper bound
	// (s.last is nil), so that standby keys beyond the source's last key are found too.
	var got []*mvccpb.KeyValue
	for at, rest := after, true; rest && len(got) <= len(want); {
		var page []*mvccpb.KeyValue
		if page, rest, err = standby.Span(ctx, revision, at, s.last); err != nil {
			return nil, err
		}
		got = append(got, page...)
		if len(page) > 0 {
			at = page[len(page)-1].Key
		}
	}
	return s, firstDifference(want, got)
}

// firstDifference returns the first difference between two sorted lists of keys, or nil.
func firstDifference(want, got []*mvccpb.KeyValue) error {
	for i := range max(len(want), len(got)) {
		var a, b *mvccpb.KeyValue
		if i < len(want) {
			a = want[i]
		}
		if i < len(got) {
			b = got[i]
		}
		if !proto.Equal(a, b) {
			return differ(a, b)
		}
	}
	return nil
}

// differ returns the Difference between the source's entry a and the standby's entry b. If their
// keys differ, the smaller key is missing from the other cluster.
func differ(a, b *mvccpb.KeyValue) *Difference {
	switch {
	case b == nil || (a != nil && bytes.Compare(a.Key, b.Key) < 0):
		return &Difference{Key: a.Key, Source: a}
	case a == nil || bytes.Compare(a.Key, b.Key) > 0:
		return &Difference{Key: b.Key, Standby: b}
	}
	return &Difference{Key: a.Key, Source: a, Standby: b}
}

// compareBeside compares the leases, users and roles of the source and the standby. These have no
// revision to compare at. Leases change constantly and replicate with a delay, so a lease counts as
// different only if it exists in just one cluster on every attempt.
func compareBeside(ctx context.Context, from, standby *source.Source) error {
	var odd map[int64]bool
	for try := 1; ; try++ {
		users, leases, err := besideOnce(ctx, from, standby)
		if err != nil {
			return err
		}
		if try > 1 {
			maps.DeleteFunc(leases, func(id int64, _ bool) bool { return !odd[id] })
		}
		if odd = leases; users == "" && len(odd) == 0 {
			return nil
		}
		if try == besideTries {
			if users == "" {
				users = fmt.Sprintf("leases differ: %d exist in only one cluster, for example %x",
					len(odd), slices.Min(slices.Collect(maps.Keys(odd))))
			}
			return &BesideError{users}
		}
		if err := source.Sleep(ctx, besidePause); err != nil {
			return err
		}
	}
}

// besideOnce compares the leases, users and roles of the source and the standby once. It returns a
// description of any difference in users and roles, and the IDs of the leases that exist in only
// one cluster.
func besideOnce(ctx context.Context, from, standby *source.Source) (difference string, odd map[int64]bool, err error) {
	odd = map[int64]bool{}
	var users [2]source.AuthVersion
	for i, side := range []*source.Source{from, standby} {
		ids, err := side.LeaseIDs(ctx)
		if err != nil {
			return "", nil, err
		}
		for _, id := range ids {
			if i == 1 && odd[id] {
				delete(odd, id)
			} else {
				odd[id] = true
			}
		}
		if users[i], err = side.AuthVersion(ctx); err != nil && !errors.Is(err, source.ErrNoAuthRevision) {
			return "", nil, err
		}
	}
	ownUsers := !users[0].Enabled && users[1].Enabled
	if users[0].Revision > 0 && !ownUsers && users[0] != users[1] {
		difference = fmt.Sprintf("users and roles differ: the source is at auth revision %d, the standby at %d",
			users[0].Revision, users[1].Revision)
	}
	return difference, odd, nil
}
