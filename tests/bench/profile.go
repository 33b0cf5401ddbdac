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

	"github.com/kvd-io/kvd/tests/cluster"
)

// profileCell runs benchmark case c once more on every etcd and kvd cluster, and takes a CPU
// profile and then a heap profile of each member. For kvd's puts, it also prints the CPU time of
// each serial [stage] of the request path.
func profileCell(ctx context.Context, o *options, systems []*system, c cell) error {
	if err := os.MkdirAll(o.profileDir, 0o755); err != nil {
		return fmt.Errorf("making the directory of the profiles: %w", err)
	}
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
		var wg sync.WaitGroup
		errs := make([]error, len(s.cluster.Members))
		files := make([]string, len(s.cluster.Members))
		seconds := max(1, int(o.load.duration.Seconds()))
		begin := func() error {
			for i, m := range s.cluster.Members {
				file := fmt.Sprintf("%s-%d-%d-%dm-%s-%s.pb.gz", strings.ReplaceAll(c.name(), " ", "-"),
					c.clients, c.conns, c.members, strings.NewReplacer("/", "-", " ", "-").Replace(s.name), m.Name)
				files[i] = filepath.Join(o.profileDir, file)
				wg.Go(func() {
					errs[i] = errors.Join(fetchProfile(ctx, m, fmt.Sprint("profile?seconds=", seconds), files[i]),
						fetchProfile(ctx, m, "heap", strings.TrimSuffix(files[i], ".pb.gz")+"-heap.pb.gz"))
				})
			}
			return nil
		}
		res, err := runLoad(ctx, endpoints, s, c, o.load, begin, func() error { return nil })
		wg.Wait()
		if err := errors.Join(append(errs, err, s.freeze())...); err != nil {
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
