package source

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// ErrNoAuthRevision means that the source is older than etcd 3.5, and cannot report whether its
// users and roles have changed.
var ErrNoAuthRevision = errors.New("the source does not report its auth revision, which requires etcd 3.5 or later")

// AuthVersion identifies a state of the users and roles.
type AuthVersion struct {
	// Revision rises with every change of users, roles and permissions, and when auth is turned
	// off.
	Revision uint64
	Enabled  bool
}

// AuthVersion returns the current version of the users and roles.
func (s *Source) AuthVersion(ctx context.Context) (version AuthVersion, err error) {
	err = s.retrier.Do(ctx, "reading the auth revision", func(ctx context.Context) error {
		resp, err := etcdserverpb.NewAuthClient(s.conn()).AuthStatus(ctx, &etcdserverpb.AuthStatusRequest{})
		if CodeOf(err) == codes.Unimplemented {
			return fmt.Errorf("%w: %w", ErrNoAuthRevision, err)
		}
		if err != nil {
			return err
		}
		version = AuthVersion{Revision: resp.AuthRevision, Enabled: resp.Enabled}
		return s.same(resp.Header)
	})
	return version, err
}

// untouched is the auth revision of a cluster that never had users or roles.
const untouched = 1

// Auth reads users, roles and permissions, with their password hashes. Only snapshots contain the
// hashes, so Auth downloads a temporary snapshot to dir, unless the source never had a user or
// role.
func (s *Source) Auth(ctx context.Context, dir string) (*etcdfile.Auth, error) {
	version, err := s.AuthVersion(ctx)
	if err != nil && !errors.Is(err, ErrNoAuthRevision) {
		return nil, err
	}
	if err == nil && version.Revision <= untouched && !version.Enabled {
		return &etcdfile.Auth{Revision: version.Revision}, nil
	}
	var users *etcdfile.Auth
	err = s.WithSnapshot(ctx, dir, nil, func(_ *etcdfile.Reader, contents *etcdfile.Contents) error {
		users = &contents.Auth
		return nil
	})
	return users, err
}

// snapshotRest is the pause after downloading users and roles, as a multiple of the download's
// duration. It bounds the load on a source whose users change all the time.
const snapshotRest = 20

// FollowAuth polls the source's auth version at the given interval, until ctx ends or fn fails. It
// calls fn with the users and roles whenever their version changes. The parameter "after" is the
// version that the caller already has. dir is the temporary directory for Source.Auth.
func (s *Source) FollowAuth(ctx context.Context, interval time.Duration, after AuthVersion, dir string, fn func(*etcdfile.Auth) error) error {
	var next time.Time
	for range timeutil.Every(ctx, interval) {
		version, err := s.AuthVersion(ctx)
		if err != nil {
			return err
		}
		began := time.Now()
		if version == after || began.Before(next) {
			continue
		}
		auth, err := s.Auth(ctx, dir)
		if err != nil {
			return err
		}
		next = time.Now().Add(snapshotRest * time.Since(began))
		version = AuthVersion{Revision: auth.Revision, Enabled: auth.Enabled}
		// Ignore the result if it is no newer than the users and roles that the caller already has.
		// It may come from a lagging member that has not applied the change yet.
		if version == after || version.Revision < after.Revision {
			continue
		}
		after = version
		if err := fn(auth); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}
