package migrate

import (
	"context"
	"math"
	"slices"
	"strings"
	"unicode"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/passwords"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The checks in this file run before anything is proposed. They are not part of applying a command,
// because members of all releases must apply a log in the same way.

const (
	// maxText is the maximum length, in bytes, of a text that the migration tool stores in the
	// standby's record, such as the source's name.
	maxText = 4096
	// maxRevision is the highest revision that a snapshot can be restored from. A tenant's own
	// users get half of it, so that the host's backup of the tenant stays restorable after any
	// number of writes.
	maxRevision = math.MaxInt64 / 4
	// maxAuthRevision keeps the auth revision clear of the bits that mark a standby's auth version.
	maxAuthRevision = 1 << 40
)

func invalid(format string, args ...any) error {
	return status.Errorf(codes.InvalidArgument, "kvd: "+format, args...)
}

// limited reports whether the caller is one of a tenant's own users, which the hosts do not trust.
func (s *Standby) limited(ctx context.Context) bool {
	return s.cfg.Admission.Memory != nil && !reqctx.IsAdministrator(ctx)
}

// checkName checks a text that kvctl and the console show as one line.
func checkName(what, text string) error {
	switch {
	case len(text) > maxText:
		return invalid("%s is longer than %d bytes", what, maxText)
	case strings.ContainsFunc(text, unicode.IsControl):
		return invalid("%s contains a control character", what)
	}
	return nil
}

// printable replaces the control characters in a text that may quote an earlier import.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
}

// checkRevision checks the revision that the cluster would have after adding bump.
func (s *Standby) checkRevision(ctx context.Context, revision, bump int64) error {
	limit := int64(maxRevision)
	if s.limited(ctx) {
		limit /= 2
	}
	switch {
	case revision < 0 || revision > limit:
		return invalid("cannot import revision %d: it must be between 0 and %d", revision, limit)
	case bump < 0 || bump > limit-revision:
		return invalid("cannot raise revision %d by %d: the increase must be between 0 and %d", revision, bump, limit-revision)
	}
	return nil
}

// eventOrder checks that the events of a stream are in order. Each shard checks its events against
// its data, but only after the batch has been buffered and other shards have written theirs.
type eventOrder struct{ revision, sub int64 }

func (o *eventOrder) check(events []*kvdpb.HistoryEvent) error {
	for _, e := range events {
		switch {
		case len(e.Key) == 0:
			return invalid("an event of revision %d has no key", e.Revision)
		case e.Revision < max(o.revision, 1) || e.Sub < 0 || e.Revision == o.revision && e.Sub <= o.sub:
			return invalid("event %d of revision %d is out of order", e.Sub, e.Revision)
		}
		o.revision, o.sub = e.Revision, e.Sub
	}
	return nil
}

// checkLeases rejects leases that LeaseGrant could not have created.
func checkLeases(leases []*kvdpb.StandbyLease) error {
	for _, l := range leases {
		switch {
		case l.Ttl > lease.MaxTTL:
			return rpctypes.ErrGRPCLeaseTTLTooLarge
		case l.Id == 0 && l.Ttl > 0:
			return invalid("a lease has the ID 0")
		}
	}
	return nil
}

// admitUsers checks imported users and roles, and gives them the form that etcd's Auth service
// would have produced. It leaves a nil state alone.
func (s *Standby) admitUsers(ctx context.Context, users *kvdpb.AuthState) (err error) {
	if users == nil {
		return nil
	}
	// An administrator may restore whatever an earlier release has let a tenant store.
	if users.Revision > maxAuthRevision && !reqctx.IsAdministrator(ctx) {
		return invalid("cannot import auth revision %d: the maximum is %d", users.Revision, maxAuthRevision)
	}
	users.Recent = nil
	limited, maxCost := s.limited(ctx), passwords.MaxHashCost(s.cfg.BcryptCost)
	for _, u := range users.Users {
		if cost := passwords.HashCost(u.PasswordHash); limited && cost > maxCost {
			return invalid("cannot import user %.100q: its password hash has the bcrypt cost %d, and the maximum is %d. "+
				"Set the password again at the source with a lower --bcrypt-cost", u.Name, cost, maxCost)
		}
		slices.Sort(u.Roles)
		u.Roles, u.Generation = slices.Compact(u.Roles), min(u.Generation, users.Revision)
	}
	if limited {
		if err := s.cfg.AdmitUsers(users); err != nil {
			return err
		}
	}
	if !users.Enabled {
		users.Secret = nil
	} else if users.Secret, err = s.cfg.Secret(); err != nil {
		return status.Errorf(codes.Internal, "kvd: generate the token secret: %v", err)
	}
	return nil
}
