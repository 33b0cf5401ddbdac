package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
)

// profileCell runs benchmark case c once more on every etcd and kvd cluster, and takes a CPU
// profile and then a heap profile of each member. For kvd's puts, it also prints the CPU time of
// each serial [stage] of the request path.
func profileCell(ctx context.Context, o *options, systems []*system, c cell) error {
	for _, s := range systems {
		if s.kind == kindEmpty {
			continue
		}
		if err := s.thaw(ctx); err != nil {
			return err
		}
		endpoints, err := s.endpoints(ctx, o.viaLeader)
		if err != nil {
			return err
		}
		wait := func() ([]string, error) { return nil, nil }
		begin := func() error {
			name := fmt.Sprintf("%s-%d-%d-%dm", c.name(), c.clients, c.conns, c.members)
			wait = s.startProfiles(ctx, o.profileDir, name, o.load.duration)
			return nil
		}
		res, err := runLoad(ctx, endpoints, s, c, o.load, begin, func() error { return nil })
		files, profileErr := wait()
		if err := errors.Join(profileErr, err, s.freeze()); err != nil {
			return fmt.Errorf("profile of %s: %w", s.name, err)
		}
		if s.kind == kindKvd && c.op == "put" && !c.memory {
			if err := showStages(ctx, fmt.Sprintf("%s, %v", s.name, c), files, res.ops); err != nil {
				return err
			}
		}
	}
	return nil
}

// startProfiles takes a CPU profile and then a heap profile of each member. wait returns the files
// of the CPU profiles.
func (s *system) startProfiles(ctx context.Context, dir, name string, length time.Duration) (wait func() ([]string, error)) {
	var wg sync.WaitGroup
	errs, files := make([]error, s.members()), make([]string, s.members())
	for i, m := range s.cluster.Members {
		base := filepath.Join(dir, strings.NewReplacer("/", "-", " ", "-").Replace(name+"-"+s.name+"-"+m.Name))
		files[i] = base + ".pb.gz"
		wg.Go(func() {
			errs[i] = errors.Join(os.MkdirAll(dir, 0o755),
				fetchProfile(ctx, m, fmt.Sprint("profile?seconds=", max(1, int(length.Seconds()))), files[i]),
				fetchProfile(ctx, m, "heap", base+"-heap.pb.gz"))
		})
	}
	return func() ([]string, error) {
		wg.Wait()
		return files, errors.Join(errs...)
	}
}

func fetchProfile(ctx context.Context, m *cluster.Member, page, path string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, m.ClientURL+"/debug/pprof/"+page, nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", req.URL, resp.Status)
	}
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	if _, err := io.Copy(f, resp.Body); err != nil {
		f.Close()
		return err
	}
	return f.Close()
}
