package archive

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// EncodeAuth converts users and roles to the form in which the backup's log files store them.
func EncodeAuth(a *etcdfile.Auth) (*kvdpb.ArchiveAuth, error) {
	out := &kvdpb.ArchiveAuth{Enabled: a.Enabled, Revision: a.Revision}
	for _, u := range a.Users {
		b, err := proto.Marshal(u)
		if err != nil {
			return nil, err
		}
		out.Users = append(out.Users, b)
	}
	for _, r := range a.Roles {
		b, err := proto.Marshal(r)
		if err != nil {
			return nil, err
		}
		out.Roles = append(out.Roles, b)
	}
	return out, nil
}

func decodeAuth(a *kvdpb.ArchiveAuth) (etcdfile.Auth, error) {
	out := etcdfile.Auth{Enabled: a.Enabled, Revision: a.Revision}
	for _, b := range a.Users {
		u := &authpb.User{}
		if err := proto.Unmarshal(b, u); err != nil {
			return out, fmt.Errorf("%w: a user cannot be read: %w", ErrDamaged, err)
		}
		out.Users = append(out.Users, u)
	}
	for _, b := range a.Roles {
		r := &authpb.Role{}
		if err := proto.Unmarshal(b, r); err != nil {
			return out, fmt.Errorf("%w: a role cannot be read: %w", ErrDamaged, err)
		}
		out.Roles = append(out.Roles, r)
	}
	return out, nil
}
