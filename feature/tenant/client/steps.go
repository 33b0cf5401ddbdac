package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// These are the possible values of Step.Action.
const (
	Create = "create"
	Change = "change"
	Delete = "delete"
)

// Step is the planned creation, change or deletion of one tenant.
type Step struct {
	Action      string                  `json:"action"`
	Name        string                  `json:"name"`
	Differences []tenantspec.Difference `json:"differences,omitempty"`
	// Error is set if the step failed or was skipped.
	Error string `json:"error,omitempty"`

	Change tenantspec.Change `json:"-"`
	// Restore, if not nil, is called instead of sending the request that creates or changes the
	// tenant. Finish, if not nil, is called after the rest of the step has succeeded.
	Restore func(context.Context, *kvdpb.TenantSettings) (*kvdpb.TenantResponse, error) `json:"-"`
	Finish  func(context.Context) error                                                 `json:"-"`
	// Notes holds the informational messages that the cluster returned for this step.
	Notes []string `json:"-"`
	// vacate is set if the plan assigns this tenant's current port to another tenant, so the port
	// must be released first.
	vacate bool
}

// Plan returns the steps that turn the current tenants into the wanted ones, in order. Tenants that
// request a specific port come first, so that automatic port assignment cannot take their ports. A
// step that conflicts with the cluster's state has its Error set, and the returned error lists all
// such conflicts.
func Plan(current Current, wanted []*tenantspec.Tenant, prune bool) ([]*Step, error) {
	steps := []*Step{}
	var errs []error
	wanted = slices.Clone(wanted)
	slices.SortStableFunc(wanted, func(a, b *tenantspec.Tenant) int { return cmp.Compare(min(b.PortNumber(), 1), min(a.PortNumber(), 1)) })
	wantedBy, conflicts := map[uint32]string{}, map[string]error{}
	for _, t := range wanted {
		if t.PortNumber() != 0 {
			wantedBy[t.PortNumber()] = t.Name
		}
	}
	for _, t := range current.Tenants {
		other, own := wantedBy[t.PortNumber()], Find(wanted, t.Name)
		if other != "" && other != t.Name && (own == nil || own.Port == nil || *own.Port == "true") {
			conflicts[other] = fmt.Errorf("tenant %s cannot have port %d, which tenant %s keeps", other, t.PortNumber(), t.Name)
		}
	}
	for _, t := range wanted {
		before, unread, conflict := Find(current.Tenants, t.Name), current.Unread[t.Name], conflicts[t.Name]
		step := &Step{Action: Change, Name: t.Name}
		if unread != nil { // the settings are unknown, but the other fields can still be changed
			t = &tenantspec.Tenant{Name: t.Name, Port: t.Port, ClientCA: t.ClientCA, Open: t.Open, Limits: t.Limits}
			step.Finish = func(context.Context) error { return unread }
		}
		step.Change = tenantspec.Compare(before, t)
		switch step.Differences = step.Change.Differences; {
		case before == nil && slices.Contains(current.Deleted, t.Name):
			conflict = fmt.Errorf("tenant %s was deleted: run `kvctl tenant undelete %[1]s` to keep its data, or purge it to start empty", t.Name)
		case before == nil:
			step.Action = Create
		case len(step.Differences) == 0 && unread == nil:
			continue
		default:
			step.vacate = cmp.Or(wantedBy[before.PortNumber()], t.Name) != t.Name
		}
		steps = append(steps, step)
		if conflict != nil {
			step.Error, errs = conflict.Error(), append(errs, conflict)
		}
	}
	for _, t := range current.Tenants {
		if prune && Find(wanted, t.Name) == nil {
			steps = append(steps, &Step{Action: Delete, Name: t.Name})
		}
	}
	return steps, errors.Join(errs...)
}

// Apply executes the steps that have no Error yet, and calls done after each step. It returns the
// number of steps that have an Error afterward.
func (f Fleet) Apply(ctx context.Context, steps []*Step, done func(*Step)) (failed int) {
	for _, step := range steps {
		if step.vacate && step.Error == "" {
			release := tenantspec.Change{Record: &kvdpb.TenantSettings{Port: new(false)}}
			if err := f.take(ctx, &Step{Action: Change, Name: step.Name, Change: release}); err != nil {
				step.Error = err.Error()
			}
		}
	}
	for _, step := range steps {
		switch {
		case step.Error != "":
		case ctx.Err() != nil:
			step.Error = "skipped because the command was interrupted"
		case step.Action == Delete && failed > 0:
			step.Error = "skipped because an earlier change failed"
		default:
			if err := f.take(ctx, step); err != nil {
				step.Error = err.Error()
			}
		}
		done(step)
		if step.Error != "" {
			failed++
		}
	}
	return failed
}

func (f Fleet) take(ctx context.Context, step *Step) (err error) {
	calling, cancel := context.WithTimeout(ctx, f.Timeout)
	defer cancel()
	var resp *kvdpb.TenantResponse
	switch record := step.Change.Record; {
	case step.Restore != nil:
		resp, err = step.Restore(ctx, record)
	case step.Action == Create:
		resp, err = f.Admin().Create(calling, &kvdpb.TenantCreateRequest{Name: step.Name, Settings: record})
	case step.Action == Delete:
		resp, err = f.Admin().Delete(calling, &kvdpb.TenantDeleteRequest{Name: step.Name})
	case record != nil:
		resp, err = f.Admin().Change(calling, &kvdpb.TenantChangeRequest{Name: step.Name, Settings: record})
	}
	step.Notes = resp.GetNotes()
	if err == nil {
		err = CheckApplied(step.Change.Record, resp.GetTenant())
	}
	if err == nil && len(step.Change.Settings) > 0 {
		err = f.In(ctx, step.Name, func(ctx context.Context, conn Conn) error {
			for _, req := range step.Change.Settings {
				if _, err := kvdpb.NewShardAdminClient(conn).ChangeSetting(ctx, req); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err == nil && step.Finish != nil {
		err = step.Finish(ctx)
	}
	return Plain(err)
}

// CheckApplied returns an error if a member of the previous release has ignored the open mark.
func CheckApplied(wanted *kvdpb.TenantSettings, s *kvdpb.TenantStatus) error {
	if wanted.GetOpen() && !s.GetTenant().GetOpen() {
		return fmt.Errorf("tenant %s was not marked as open because the member is too old: finish the upgrade, then run kvctl tenant set %[1]s --open",
			s.GetTenant().GetName())
	}
	return nil
}
