package client

import (
	"bytes"
	"context"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/placement/authstate"
)

// Access shows which clients of a source without authentication have a user in a secured
// destination. etcd cannot list its clients, so its top-level key prefixes stand for them.
type Access struct {
	Prefixes []PrefixAccess `json:"prefixes"`
	// More means that the source has further prefixes.
	More bool `json:"more"`
}

// PrefixAccess lists the destination's users, except root, that may write all keys of a prefix. A
// key without a slash is its own prefix.
type PrefixAccess struct {
	Prefix string   `json:"prefix"`
	Users  []string `json:"users"`
}

// ReadAccess compares the source's first top-level prefixes with the destination's permissions.
func ReadAccess(ctx context.Context, from, to *clientv3.Client) (*Access, error) {
	grants, err := readGrants(ctx, to)
	if err != nil {
		return nil, err
	}
	access := &Access{Prefixes: []PrefixAccess{}}
	for end := "\x01"; ; { // the migration's own keys begin with a zero byte
		resp, err := from.Get(ctx, end, clientv3.WithFromKey(), clientv3.WithKeysOnly(), clientv3.WithLimit(1))
		if err != nil {
			return nil, err
		}
		if access.More = len(resp.Kvs) > 0; !access.More || len(access.Prefixes) == maxNames {
			return access, nil
		}
		key := resp.Kvs[0].Key
		p := PrefixAccess{Prefix: string(key), Users: []string{}}
		end = p.Prefix + "\x00"
		if slash := bytes.IndexByte(key[1:], '/'); slash >= 0 {
			p.Prefix = p.Prefix[:slash+2]
			end = clientv3.GetPrefixRangeEnd(p.Prefix)
		}
		for user, permissions := range grants {
			if slices.ContainsFunc(permissions, func(g *authpb.Permission) bool { return allowsWrites(g, p.Prefix, end) }) {
				p.Users = append(p.Users, user)
			}
		}
		slices.Sort(p.Users)
		access.Prefixes = append(access.Prefixes, p)
	}
}

func allowsWrites(p *authpb.Permission, start, end string) bool {
	limit := string(p.RangeEnd)
	if limit == "" {
		limit = string(p.Key) + "\x00"
	}
	return p.PermType != clientv3.PermRead && string(p.Key) <= start && (authstate.OpenEnd(p.RangeEnd) || end <= limit)
}

// readGrants returns the permissions of each user except root.
func readGrants(ctx context.Context, client *clientv3.Client) (map[string][]*authpb.Permission, error) {
	list, err := client.UserList(ctx)
	if err != nil {
		return nil, err
	}
	grants := map[string][]*authpb.Permission{}
	for _, name := range slices.DeleteFunc(list.Users, func(name string) bool { return name == authstate.Root }) {
		user, err := client.UserGet(ctx, name)
		if err != nil {
			return nil, err
		}
		if slices.Contains(user.Roles, authstate.Root) {
			grants[name] = []*authpb.Permission{{PermType: clientv3.PermReadWrite, RangeEnd: []byte{0}}}
			continue
		}
		for _, role := range user.Roles {
			resp, err := client.RoleGet(ctx, role)
			if err != nil {
				return nil, err
			}
			grants[name] = append(grants[name], resp.Perm...)
		}
	}
	return grants, nil
}
