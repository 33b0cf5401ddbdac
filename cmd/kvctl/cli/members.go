package cli

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

// ErrNoMember is wrapped by the error for an unknown member name or ID.
var ErrNoMember = errors.New("there is no member")

// FindAnyMemberID is like FindMemberID, but also accepts the ID of a removed member. If text is a
// hexadecimal number and no member has that name, it is returned as the ID without a check. The
// cluster then reports what happened to that member.
func FindAnyMemberID(ctx context.Context, client *clientv3.Client, text string) (uint64, error) {
	list, err := client.MemberList(ctx)
	if err != nil {
		return 0, err
	}
	id, notID := strconv.ParseUint(text, 16, 64)
	if notID == nil && len(membersNamed(list.Members, text)) == 0 {
		return id, nil
	}
	return findMember(list.Members, text)
}

// FindMemberID finds a member by its id or its name.
func FindMemberID(ctx context.Context, client *clientv3.Client, text string) (uint64, error) {
	list, err := client.MemberList(ctx)
	if err != nil {
		return 0, err
	}
	return findMember(list.Members, text)
}

// findMember finds a member by its ID or, if no ID matches, by its name.
func findMember(members []*etcdserverpb.Member, text string) (uint64, error) {
	if id, err := strconv.ParseUint(text, 16, 64); err == nil {
		for _, m := range members {
			if m.ID == id {
				return id, nil
			}
		}
	}
	switch called := membersNamed(members, text); len(called) {
	case 1:
		return called[0].ID, nil
	case 0:
		return 0, WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("%w %q; the members are %s", ErrNoMember, text, describeMembers(members)))
	default:
		return 0, WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("%d members are named %q, so specify the member ID: %s",
			len(called), text, describeMembers(called)))
	}
}

// membersNamed returns the members with the given name. A member that has never started has no
// name.
func membersNamed(members []*etcdserverpb.Member, name string) (called []*etcdserverpb.Member) {
	for _, m := range members {
		if name != "" && m.Name == name {
			called = append(called, m)
		}
	}
	return called
}

// describeMembers formats the ID, name and peer URLs of each member, for an error message.
func describeMembers(members []*etcdserverpb.Member) string {
	const most = 12
	texts := make([]string, 0, most+1)
	for i, m := range members {
		if i == most {
			texts = append(texts, fmt.Sprintf("and %d more", len(members)-most))
			break
		}
		name := "never started"
		if m.Name != "" {
			name = output.FormatKey([]byte(m.Name))
		}
		texts = append(texts, fmt.Sprintf("%x (%s, %s)", m.ID, name, output.OneLine(strings.Join(m.PeerURLs, " "))))
	}
	return strings.Join(texts, ", ")
}

// MemberHelp is the help text for a member argument.
const MemberHelp = `
Specify a member by name or ID, as shown by kvctl member list.`
