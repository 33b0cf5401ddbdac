package clusterstate

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// changeAuth applies a change of users and roles. Even a rejected command changes the state,
// because the auth state records each outcome in order to recognize retries.
func (s *State) changeAuth(c *kvdpb.AuthCommand) *kvdpb.PlacementResult {
	disables := c.GetSwitch() != nil && !c.GetSwitch().On
	if s.standby != nil && (!s.standby.OwnUsers || disables) {
		return s.rejectOnStandby("change users and roles in the source cluster")
	}
	next, change, err := s.Auth.Apply(c)
	if next != s.Auth {
		s.Auth = next
		s.dirty.auth.note(change)
	}
	if err != nil {
		return Reject(kvdpb.PlacementResult_AUTH_REFUSED, "%s", status.Convert(err).Message())
	}
	return applied()
}

// Names of the storage records for the auth state. The record name of a user or role is userKind or
// roleKind followed by the name of the user or role.
var authName = []byte(RecordPrefix + "auth")

const (
	userKind = RecordPrefix + "auth/user/"
	roleKind = RecordPrefix + "auth/role/"
)

// markFence keeps ownership.AuthFenced in the auth version consistent with the alarms.
func (s *State) markFence() {
	s.Auth = s.Auth.WithFence(s.Level >= version.Level11 && Fenced(s.Alarms))
}

// Fenced reports whether the alarms include a migration's fence or cutover.
func Fenced(alarms []*kvdpb.Alarm) bool {
	return slices.ContainsFunc(alarms, func(a *kvdpb.Alarm) bool { return a.Member == alarmid.Fence || a.Member == alarmid.Cutover })
}

// loadAuth decodes a storage record of the auth state into p. known is false if the record is not
// an auth record.
func loadAuth(p *kvdpb.PlacementState, name, value []byte) (known bool, err error) {
	var into proto.Message
	auth := func() *kvdpb.AuthState {
		if p.Auth == nil {
			p.Auth = &kvdpb.AuthState{}
		}
		return p.Auth
	}
	switch text := string(name); {
	case text == string(authName):
		into = auth()
	case strings.HasPrefix(text, userKind):
		u := &kvdpb.AuthUser{}
		auth().Users = append(auth().Users, u)
		into = u
	case strings.HasPrefix(text, roleKind):
		r := &kvdpb.AuthRole{}
		auth().Roles = append(auth().Roles, r)
		into = r
	default:
		return false, nil
	}
	if err := (proto.UnmarshalOptions{Merge: true}).Unmarshal(value, into); err != nil {
		return true, fmt.Errorf("record %q: %w", name, err)
	}
	return true, nil
}

// dirtyAuth tracks the auth records that changed since the last TakeChanges.
type dirtyAuth struct {
	meta         bool
	users, roles map[string]struct{}
}

func newDirtyAuth() dirtyAuth {
	return dirtyAuth{users: map[string]struct{}{}, roles: map[string]struct{}{}}
}

func (d *dirtyAuth) note(c authstate.Change) {
	d.meta = true
	for _, name := range c.Users {
		d.users[name] = struct{}{}
	}
	for _, name := range c.Roles {
		d.roles[name] = struct{}{}
	}
}

func (d *dirtyAuth) markAll(s *authstate.State) {
	d.note(authstate.Change{Users: s.Users(), Roles: s.Roles()})
}

func (d *dirtyAuth) clear() {
	d.meta = false
	clear(d.users)
	clear(d.roles)
}

// gone returns the record names of the users and roles that were deleted, so that their records can
// be deleted from storage.
func (d *dirtyAuth) gone(s *authstate.State) (names [][]byte) {
	for name := range d.users {
		if s.User(name) == nil {
			names = append(names, []byte(userKind+name))
		}
	}
	for name := range d.roles {
		if s.Role(name) == nil {
			names = append(names, []byte(roleKind+name))
		}
	}
	return names
}

// takeAuth calls add for each auth record that was created or modified.
func (s *State) takeAuth(add func(name []byte, m proto.Message) error) error {
	d := &s.dirty.auth
	var errs []error
	if d.meta {
		errs = append(errs, add(authName, s.Auth.Meta()))
	}
	for name := range d.users {
		if u := s.Auth.User(name); u != nil {
			errs = append(errs, add([]byte(userKind+name), u))
		}
	}
	for name := range d.roles {
		if r := s.Auth.Role(name); r != nil {
			errs = append(errs, add([]byte(roleKind+name), r))
		}
	}
	return errors.Join(errs...)
}
