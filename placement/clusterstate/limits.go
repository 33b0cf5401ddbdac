package clusterstate

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Maximum number of rate limits, and maximum lengths of their fields. They are checked only before
// a command is proposed, never when it is applied.
const (
	maxLimits      = 1000
	maxLimitName   = 64
	maxLimitPrefix = 1024
	maxLimitUser   = 256
)

// limitKind is the name prefix of the storage records for rate limits.
const limitKind = RecordPrefix + "limit/"

// Limits returns the rate limits, sorted by name. The caller must not modify them. Any change
// replaces the slice.
func (v *View) Limits() []*kvdpb.Limit { return v.limits }

// Limit returns the rate limit with the given name, or nil.
func (v *View) Limit(name string) *kvdpb.Limit {
	if i, found := searchLimit(v.limits, name); found {
		return v.limits[i]
	}
	return nil
}

// SameLimits reports whether two views have the same rate limits and the same number of members.
func SameLimits(a, b *View) bool {
	return len(a.Members) == len(b.Members) && slices.Equal(a.limits, b.limits)
}

func searchLimit(limits []*kvdpb.Limit, name string) (int, bool) {
	return slices.BinarySearchFunc(limits, name, func(l *kvdpb.Limit, name string) int { return cmp.Compare(l.GetName(), name) })
}

// changeLimit replaces a rate limit, if it still has the expected value.
func (s *State) changeLimit(c *kvdpb.ChangeLimit) *kvdpb.PlacementResult {
	name := cmp.Or(c.GetBefore().GetName(), c.GetAfter().GetName())
	i, found := searchLimit(s.limits, name)
	var existing *kvdpb.Limit
	if found {
		existing = s.limits[i]
	}
	switch {
	case s.Level < version.Level3:
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and limits need level %d", s.Level, version.Level3)
	case name == "" || (c.After != nil && c.After.Name != name):
		return Reject(kvdpb.PlacementResult_INVALID, "a limit named %q in the place of %q", c.GetAfter().GetName(), name)
	case proto.Equal(existing, c.After):
		return applied() // the limit already has this value, so this command is a duplicate
	case !proto.Equal(existing, c.Before):
		return Reject(kvdpb.PlacementResult_STALE, "limit %q has changed", name)
	}
	next := slices.Clone(s.limits)
	switch {
	case c.After == nil:
		next = slices.Delete(next, i, i+1)
	case found:
		next[i] = c.After
	default:
		next = slices.Insert(next, i, c.After)
	}
	s.limits = next
	s.dirty.limits[name] = struct{}{}
	return applied()
}

// checkLimits checks that the limits are sorted.
func (s *State) checkLimits() error {
	for i, l := range s.limits {
		if l.GetName() == "" || (i > 0 && s.limits[i-1].Name >= l.Name) {
			return fmt.Errorf("limit %q is out of order", l.GetName())
		}
	}
	return nil
}

// takeLimits calls add for each rate limit that was created or modified, and returns the records to
// delete.
func (s *State) takeLimits(add func(name []byte, m proto.Message) error) (gone []Record, err error) {
	for name := range s.dirty.limits {
		record := []byte(limitKind + name)
		if i, found := searchLimit(s.limits, name); found {
			err = errors.Join(err, add(record, s.limits[i]))
		} else {
			gone = append(gone, Record{Name: record})
		}
	}
	clear(s.dirty.limits)
	return gone, err
}

// loadLimit decodes the storage record of a rate limit into p. known is false if the record is not
// a rate limit.
func loadLimit(p *kvdpb.PlacementState, name, value []byte) (known bool, err error) {
	if !strings.HasPrefix(string(name), limitKind) {
		return false, nil
	}
	l := &kvdpb.Limit{}
	if err := proto.Unmarshal(value, l); err != nil {
		return true, fmt.Errorf("record %q: %w", name, err)
	}
	p.Limits = append(p.Limits, l) // records are scanned in name order
	return true, nil
}

// proposedLimit validates a change of a rate limit before the change is proposed to raft.
func proposedLimit(v *View, c *kvdpb.ChangeLimit) error {
	switch {
	case c.GetAfter() == nil:
		return nil
	case c.Before == nil && len(v.limits) >= maxLimits:
		return fmt.Errorf("the cluster already has the maximum of %d limits", maxLimits)
	}
	return CheckLimit(c.After)
}

// CheckLimit validates a rate limit.
func CheckLimit(l *kvdpb.Limit) error {
	printable := func(text string) bool {
		return utf8.ValidString(text) && strings.IndexFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }) < 0
	}
	switch {
	case l.GetName() == "":
		return errors.New("a limit needs a name")
	case len(l.Name) > maxLimitName || !printable(l.Name):
		return fmt.Errorf("a limit's name must be printable and at most %d bytes long: %.80q", maxLimitName, l.Name)
	case len(l.Prefix) > maxLimitPrefix:
		return fmt.Errorf("limit %q: the prefix has %d bytes; the maximum is %d", l.Name, len(l.Prefix), maxLimitPrefix)
	case len(l.User) > maxLimitUser:
		return fmt.Errorf("limit %q: the user name has %d bytes; the maximum is %d", l.Name, len(l.User), maxLimitUser)
	case l.Requests == 0 && l.Writes == 0 && l.Bytes == 0:
		return fmt.Errorf("limit %q limits nothing: set requests, writes or bytes per second", l.Name)
	}
	return nil
}
