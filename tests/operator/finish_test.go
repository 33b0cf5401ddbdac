package operator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/traffic"
)

// finish restores the cluster's health, stops the clients, and checks the recorded history.
func (g *game) finish(acted error) error {
	if acted == nil {
		g.note("--- the end")
		acted = g.waitHealthy()
	}
	if acted == nil {
		acted = g.settleTenants()
	}
	g.company.Rest()
	for _, t := range g.tenants {
		t.company.Rest()
	}
	g.background.Wait()
	if acted == nil {
		acted = g.await("watches have seen everything", g.company.Watchers.CaughtUp)
	}
	verdict, err := g.company.Judge(acted == nil)
	g.note("%s", verdict)
	errs := []error{acted, err, g.members()}
	if acted == nil {
		errs = append(errs, g.cargo.Check(g.ctx, g.conns[0], g.cargo.Loaded()), g.equal(g.conns[0], g.desk.endpoints(), g.company.Seen()))
	}
	for _, t := range g.tenants {
		if err := g.judgeTenant(t, acted == nil); err != nil {
			errs = append(errs, fmt.Errorf("tenant %s: %w", t.name, err))
		}
	}
	return errors.Join(errs...)
}

// settleTenants undeletes all tenants, and waits until each has its members.
func (g *game) settleTenants() error {
	for _, t := range g.tenants {
		if t.deleted != nil {
			if err := g.undelete(t); err != nil {
				return err
			}
		}
	}
	unsettled := func(memberRecord *kvdpb.SeatStatus) bool { return memberRecord.State != kvdpb.Seat_SEATED }
	// A tenant's number of members (seats) depends on how many hosts the cluster had earlier.
	low, high := least, len(g.taken())
	if high == most {
		low = most
	}
	return g.await("all tenants have their seats, and no trouble", func() error {
		all, err := g.desk.tenants(g.ctx)
		if err != nil {
			return err
		}
		for _, t := range g.tenants {
			s := named(all, t.name, kvdpb.Tenant_SERVING)
			if t.urls = s.GetClientUrls(); len(t.urls) < low || len(t.urls) > high || len(s.Seats) != len(t.urls) ||
				s.Trouble != "" || slices.ContainsFunc(s.Seats, unsettled) {
				return fmt.Errorf("%s has %d seats, and serves at %q: %s", t.name, len(s.GetSeats()), t.urls, s.GetTrouble())
			}
		}
		return nil
	})
}

// judgeTenant runs the host cluster's checks on a tenant. complete is set if the round finished.
func (g *game) judgeTenant(t *tenant, complete bool) error {
	var behind error
	if complete {
		behind = g.await("watches of "+t.name+" have seen everything", t.company.Watchers.CaughtUp)
	}
	verdict, err := t.company.Judge(complete && behind == nil)
	g.note("%s: %s", t.name, verdict)
	if !complete || behind != nil {
		return errors.Join(behind, err)
	}
	ctx, cancel := context.WithTimeout(g.ctx, adviceTimeout)
	defer cancel()
	return errors.Join(err, t.cargo.Check(ctx, t.conns[0], t.cargo.Loaded()), g.equal(t.conns[0], t.urls, t.company.Seen()))
}

// members returns an error for each member that exited unexpectedly or panicked.
func (g *game) members() error {
	g.mu.Lock()
	errs := g.mu.strays
	g.mu.Unlock()
	for _, m := range g.cluster.Members {
		if said := m.Panic(); said != "" {
			errs = append(errs, fmt.Errorf("%s printed %s", m.Name, said))
		}
	}
	return errors.Join(errs...)
}

// equal waits until the members at the given URLs report the same hash of their keys at revision.
func (g *game) equal(cli *clientv3.Client, urls []string, revision int64) error {
	return g.await("replicas are equal", func() error {
		ctx, cancel := context.WithTimeout(g.ctx, time.Duration(len(urls))*30*time.Second)
		defer cancel()
		return probe.SameHashes(ctx, cli, urls, revision)
	})
}

// compareRestored checks that a restored cluster has all bulk data. It also reads the clients' keys
// at the snapshot's revision and adds that read to the history, so that the history check verifies
// them.
func (g *game) compareRestored(c *cluster.Cluster, file string, loaded int) error {
	cli, err := c.Client()
	if err != nil {
		return err
	}
	defer cli.Close()
	out, code := g.desk.query(g.ctx, "kvctl snapshot status -w json "+filepath.Base(file))
	var saved struct {
		Revision int64 `json:"revision"`
	}
	if err := json.Unmarshal([]byte(out), &saved); err != nil || code != 0 {
		return fmt.Errorf("the snapshot's status: exit code %d: %s", code, out)
	}
	_, err = g.company.Recorder.Do(g.ctx, clientv3.RetryKVClient(cli), 900, "restored",
		history.Request{Range: &pb.RangeRequest{Key: []byte(traffic.Begin), RangeEnd: []byte(traffic.End), Revision: saved.Revision, Serializable: true}})
	return errors.Join(err, g.cargo.Check(g.ctx, cli, loaded))
}

// renewCertificates replaces the members' certificate files.
func renewCertificates(certs *cluster.Certs) error {
	dir, err := os.MkdirTemp(filepath.Dir(certs.ServerCert), "new-")
	if err != nil {
		return err
	}
	cert, key, err := certs.Issue(dir, "server", cluster.Subject{CommonName: "renewed"})
	if err != nil {
		return err
	}
	return errors.Join(os.Rename(cert, certs.ServerCert), os.Rename(key, certs.ServerKey))
}
