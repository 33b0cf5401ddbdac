package simulation

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// These constants are keys of the state map, which describes a cluster's contents.
//
// One map entry holds all of the cluster's keys, and another holds all users and roles, because a
// backup must restore each of these sets from a single point in time. Each lease, setting, rate
// limit and tenant has its own entry. The name of such an entry is one of the prefix constants,
// followed by the item's name or ID.
const (
	keysEntry       = "keys"
	usersEntry      = "users"
	targetEntry     = "backup target"
	encryptionEntry = "backup encryption"
	leasePrefix     = "lease "
	settingPrefix   = "setting "
	limitPrefix     = "rate limit "
	tenantPrefix    = "tenant "
)

func isConfig(entry string) bool {
	return strings.HasPrefix(entry, settingPrefix) || strings.HasPrefix(entry, limitPrefix)
}

// state describes the contents of a cluster or a tenant, as a map from entry names to text. A
// missing entry is the same as an empty one.
type state map[string]string

// period is a span of time that includes both ends.
type period struct{ from, to time.Time }

func (p period) contains(t time.Time) bool { return !t.Before(p.from) && !t.After(p.to) }

// change is a new value of a state entry. The value took effect at an unknown time within the
// period.
type change struct {
	period
	value string
}

// storeModel records how the contents of the host cluster or of one tenant are expected to change
// over time. Restoring a tenant creates a new tenant, which gets a new storeModel.
type storeModel struct {
	// name is empty for the host cluster.
	name    string
	id      uint64
	number  uint32
	port    uint32
	watches uint64
	changes map[string][]change
}

func (s *storeModel) String() string {
	if s.name == "" {
		return "the host cluster"
	}
	return "tenant " + s.name
}

func (s *storeModel) record() string { return describeTenant(s.id, s.port, s.watches) }

func describeTenant(id uint64, port uint32, watches uint64) string {
	return fmt.Sprintf("id %x, port %d, %d watches", id, port, watches)
}

// set records in the model that the given entries have changed. The change was requested at the
// given time and has just been acknowledged, so it took effect between then and now.
func (s *storeModel) set(requested time.Time, entries state) {
	for entry, value := range entries {
		s.changes[entry] = append(s.changes[entry], change{period{requested, time.Now()}, value})
	}
}

func (s *storeModel) current() state {
	now := state{}
	for entry, changes := range s.changes {
		if value := changes[len(changes)-1].value; value != "" {
			now[entry] = value
		}
	}
	return now
}

// during returns every value that the named item of the state, such as the keys or a lease, may
// have had at some time in the period p.
func (s *storeModel) during(entry string, p period) []string {
	values := []string{""}
	for _, c := range s.changes[entry] {
		if c.to.Before(p.from) {
			values = values[:0]
		}
		if !c.from.After(p.to) {
			values = append(values, c.value)
		}
	}
	return values
}

// named finds the map keys of s that start with the prefix, and returns them sorted, with the
// prefix removed.
func (s state) named(prefix string) (names []string) {
	for _, entry := range slices.Sorted(maps.Keys(s)) {
		if name, ok := strings.CutPrefix(entry, prefix); ok {
			names = append(names, name)
		}
	}
	return names
}

// editList returns an edited copy of a sorted, comma-separated list. If remove is not empty, it
// drops every item that contains that substring. It then inserts the items in add.
func editList(list, remove string, add ...string) string {
	items := slices.DeleteFunc(strings.Split(list, ","), func(item string) bool {
		return item == "" || remove != "" && strings.Contains(item, remove)
	})
	return strings.Join(slices.Sorted(slices.Values(append(items, add...))), ",")
}

func describeKey(key, value string, lease int64) string {
	return key + "=" + value + describeLease(lease)
}

func describeLease(id int64) string { return fmt.Sprintf(" (lease %d)", id) }

// readData reads the keys and leases of a running cluster or tenant into s.
func (s state) readData(ctx context.Context, conn tenantclient.Conn) error {
	keys, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	if err != nil {
		return err
	}
	for _, kv := range keys.Kvs {
		s[keysEntry] = editList(s[keysEntry], "", describeKey(string(kv.Key), string(kv.Value), kv.Lease))
	}
	leases, err := pb.NewLeaseClient(conn).LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	for _, l := range leases.GetLeases() {
		found, err := pb.NewLeaseClient(conn).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: l.ID})
		if err != nil {
			return err
		}
		s[fmt.Sprint(leasePrefix, l.ID)] = fmt.Sprint(found.GrantedTTL)
	}
	return err
}

// readUsers reads the users, the roles and whether authentication is enabled into s.
func (s state) readUsers(ctx context.Context, conn tenantclient.Conn) error {
	auth := pb.NewAuthClient(conn)
	add := func(item string) { s[usersEntry] = editList(s[usersEntry], "", item) }
	status, err := auth.AuthStatus(ctx, &pb.AuthStatusRequest{})
	if err != nil {
		return err
	}
	if status.Enabled {
		add("enabled")
	}
	users, err := auth.UserList(ctx, &pb.AuthUserListRequest{})
	if err != nil {
		return err
	}
	for _, name := range users.Users {
		user, err := auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: name})
		if err == nil && status.Enabled {
			_, err = auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: "secret of " + name})
		}
		if err != nil {
			return fmt.Errorf("user %s: %w", name, err)
		}
		add("user " + name)
		for _, role := range user.Roles {
			add("user " + name + " has " + role)
		}
	}
	roles, err := auth.RoleList(ctx, &pb.AuthRoleListRequest{})
	for _, role := range roles.GetRoles() {
		add("role " + role)
	}
	return err
}

// readConfig reads the rate limits and the settings into s. It omits the settings of the host
// cluster's backup.
func (s state) readConfig(ctx context.Context, conn tenantclient.Conn) error {
	admin := kvdpb.NewShardAdminClient(conn)
	settings, err := admin.Settings(ctx, &kvdpb.SettingsRequest{})
	if err != nil {
		return err
	}
	for _, one := range settings.Settings {
		if one.Set && (!strings.HasPrefix(one.Name, "backup-") || one.Value == ownTarget) {
			s[settingPrefix+one.Name] = one.Value
		}
	}
	limits, err := admin.Limits(ctx, &kvdpb.LimitsRequest{})
	for _, l := range limits.GetLimits() {
		if l.Limit.Name != "tenant" { // skip the limit named "tenant", which the host cluster imposes
			s[limitPrefix+l.Limit.Name] = fmt.Sprint(l.Limit.Writes)
		}
	}
	return err
}
