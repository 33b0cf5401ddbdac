package tenantspec

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Difference is one field whose value changes. From is empty for a new tenant.
type Difference struct {
	Field string `json:"field"`
	From  string `json:"from,omitempty"`
	To    string `json:"to"`
}

// Change is the update that makes a tenant match its definition.
type Change struct {
	Differences []Difference
	// Record holds the changes to all fields but the settings. Unchanged fields are unset,
	// and Record is nil if none of them changes.
	Record   *kvdpb.TenantSettings
	Settings []*kvdpb.ChangeSettingRequest
}

// Compare returns the change from a tenant's current definition to the wanted one. current is nil
// for a tenant that does not exist.
func Compare(current, wanted *Tenant) Change {
	var c Change
	isNew, changed := current == nil, Tenant{}
	if isNew {
		current = &Tenant{Port: new(""), ClientCA: new(""), Open: new(false), Limits: DefaultLimits()}
	}
	note := func(field, from, to string) {
		if isNew {
			from = ""
		}
		c.Differences = append(c.Differences, Difference{field, from, to})
	}
	if p := wanted.Port; p != nil && *p != *current.Port && (*p != "true" || current.PortNumber() == 0) {
		changed.Port = p
		note("port", *current.Port, *p)
	}
	if ca := wanted.ClientCA; ca != nil && *ca != *current.ClientCA {
		changed.ClientCA = ca
		note("clientCA", describeCA(*current.ClientCA), describeCA(*ca))
	}
	if open := wanted.Open; open != nil && *open != *current.Open {
		changed.Open = open
		note("open", strconv.FormatBool(*current.Open), strconv.FormatBool(*open))
	}
	if wanted.Limits != nil {
		before := limitFields(current.Limits)
		for i, f := range limitFields(wanted.Limits) {
			if *f.value != *before[i].value {
				changed.Limits = wanted.Limits
				note("limits."+f.name, before[i].String(), f.String())
			}
		}
	}
	if len(c.Differences) > 0 {
		c.Record = changed.Request()
	}
	if wanted.Settings == nil {
		return c
	}
	either := maps.Clone(wanted.Settings)
	maps.Copy(either, current.Settings)
	for _, name := range slices.Sorted(maps.Keys(either)) {
		if from, to := current.Settings[name], wanted.Settings[name]; from != to {
			c.Settings = append(c.Settings, &kvdpb.ChangeSettingRequest{Name: name, Value: to, Reset_: to == ""})
			note("settings."+name, cmp.Or(from, "default"), cmp.Or(to, "default"))
		}
	}
	return c
}

func describeCA(bundle string) string {
	if bundle == "" {
		return "none"
	}
	sum := sha256.Sum256([]byte(bundle))
	return fmt.Sprintf("CA bundle %x", sum[:6])
}
