package operator

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/traffic"
)

// adviceEvery is the minimum time before the operator repeats a command that kvctl status
// recommends.
const adviceEvery = 5 * time.Second

// guards are the documented ways to check whether a member is safe to stop.
var guards = []struct {
	name string
	asks func(g *game, m *cluster.Member) error
}{
	{"kvctl status", func(g *game, _ *cluster.Member) error { return g.checkHealthy() }},
	{"readiness of all", func(g *game, _ *cluster.Member) error {
		for _, m := range g.taken() {
			ctx, cancel := context.WithTimeout(g.ctx, 5*time.Second)
			err := m.Readiness(ctx)
			cancel()
			if err != nil {
				return err
			}
		}
		return nil
	}},
	{"kvctl member safe-to-stop", func(g *game, m *cluster.Member) error {
		return g.safeToStop("kvctl member safe-to-stop " + m.Name)
	}},
	{"kvctl member safe-to-stop --wait", func(g *game, m *cluster.Member) error {
		return g.safeToStop("kvctl member safe-to-stop --wait --wait-timeout=20s " + m.Name)
	}},
}

// checkHealthy returns an error unless kvctl status reports a healthy cluster.
func (g *game) checkHealthy() error {
	if _, code, said := g.desk.status(g.ctx); code != 0 {
		return fmt.Errorf("exit code %d: %s", code, said)
	}
	return nil
}

func (g *game) safeToStop(command string) error {
	out, code := g.desk.query(g.ctx, command)
	if code == 0 {
		return nil
	}
	return fmt.Errorf("exit code %d: %s", code, brief(out))
}

// mayStop waits until the check guards[guard] reports that the member is safe to stop.
func (g *game) mayStop(m *cluster.Member, guard int) error {
	how := guards[guard]
	return g.await(fmt.Sprintf("%s may be stopped, says %s", m.Name, how.name), func() error { return how.asks(g, m) })
}

// waitHealthy follows the advice of kvctl status until it reports a healthy cluster.
func (g *game) waitHealthy() error {
	return g.await("kvctl status: all is well", g.checkHealthy)
}

// await calls cond until it succeeds. Between calls, the operator checks the status and follows its
// advice.
func (g *game) await(what string, cond func() error) error {
	began, told := time.Now(), ""
	for {
		err := cond()
		if err == nil {
			g.note("%s (after %v)", what, time.Since(began).Round(10*time.Millisecond))
			return nil
		}
		if said := brief(err.Error()); said != told {
			told = said
			g.note("not yet: %s: %s", what, said)
		}
		if time.Since(began) > adviceTimeout {
			return fmt.Errorf("the operator waits in vain for this: %s: %w", what, err)
		}
		if err := g.follow(); err != nil {
			return err
		}
		if err := timeutil.Wait(g.ctx, pollEvery); err != nil {
			return err
		}
	}
}

// insist repeats a shell command until it succeeds.
func (g *game) insist(command string) error {
	return g.await("$ "+command, func() error {
		out, code := g.desk.query(g.ctx, command)
		if code != 0 {
			return fmt.Errorf("exit code %d: %s", code, brief(out))
		}
		return nil
	})
}

// propose runs a shell command once. It is not an error if the cluster rejects the command.
func (g *game) propose(command string) error {
	_ = g.desk.try(g.ctx, command) // it is noted, and a refusal changes nothing
	return g.ctx.Err()
}

// follow runs kvctl status and follows its advice.
func (g *game) follow() error {
	s, _, _ := g.desk.status(g.ctx)
	for _, p := range s.GetProblems() {
		m := g.member(s, p.MemberId)
		switch {
		case p.Kind == kvdpb.Problem_MEMBER_DOWN && m != nil:
			if err := g.bringBack(m, p); err != nil {
				return err
			}
		case p.Kind == kvdpb.Problem_MEMBER_NEVER_STARTED:
			if err := g.startJoining(p); err != nil {
				return err
			}
		case strings.HasPrefix(p.Command, "kvctl ") && !strings.Contains(p.Command, " --wa"):
			// Skip commands that only wait or watch.
			if last, ok := g.advised[p.Command]; ok && time.Since(last) < adviceEvery {
				continue
			}
			g.advised[p.Command] = time.Now()
			g.note("! %s: %s", p.What, p.Advice)
			_ = g.desk.try(g.ctx, p.Command) // what comes of it, the next look shows
		}
	}
	return nil
}

// member returns the test cluster's member with the given ID in the status response, or nil if
// there is none.
func (g *game) member(s *kvdpb.StatusResponse, id uint64) *cluster.Member {
	for _, known := range s.Members {
		for _, m := range g.cluster.Members {
			if known.MemberId == id && known.Name == m.Name {
				return m
			}
		}
	}
	return nil
}

// bringBack follows the advice for a member that is down: it restarts the member or, if its disk is
// lost, removes the member and lets it rejoin.
func (g *game) bringBack(m *cluster.Member, p *kvdpb.Problem) error {
	memberRecord := g.records[m]
	switch {
	case m.Running() || !memberRecord.taken:
		return nil // it is starting, or its machine stands still
	case !memberRecord.wiped:
		g.note("! %s: %s\n%13s%s starts", p.What, p.Advice, "", m.Name)
		return g.start(m)
	case p.Command == "":
		return nil // it cannot be removed now
	}
	g.note("! %s: %s", p.What, p.Advice)
	if err := g.desk.try(g.ctx, p.Command); err != nil {
		return nil // refused: something else has to be done first
	}
	memberRecord.taken, memberRecord.wiped = false, false
	return g.admit(m, g.seed%2 == 0)
}

// startJoining restarts added members that failed to start because the membership changed after
// their flags were set.
func (g *game) startJoining(p *kvdpb.Problem) error {
	for _, m := range g.taken() {
		g.mu.Lock()
		outdated := g.mu.outdated[m]
		delete(g.mu.outdated, m)
		g.mu.Unlock()
		if !outdated {
			continue
		}
		g.note("! %s: %s\n%13s%s starts, with another list of members", p.What, p.Advice, "", m.Name)
		g.records[m].args = []string{"--initial-cluster=" + testcluster.InitialCluster(g.taken()...), "--initial-cluster-state=existing"}
		if err := g.start(m); err != nil {
			return err
		}
	}
	return nil
}

// stop stops a member as a service manager does.
func (g *game) stop(m *cluster.Member) error {
	g.intend(m)
	g.note("%s is stopped", m.Name)
	defer g.breakCarried().over(traffic.Election)
	ctx, cancel := context.WithTimeout(g.ctx, adviceTimeout)
	defer cancel()
	if err := m.Stop(ctx); err != nil {
		return err
	}
	var ended *exec.ExitError
	err := m.Process().Err()
	if errors.As(err, &ended) && ended.Sys().(syscall.WaitStatus).Signal() == syscall.SIGTERM {
		return nil // the process had only begun, and did not listen yet
	}
	if err != nil {
		return errors.Join(fmt.Errorf("%s was stopped, and ended with %w", m.Name, err), errors.New(m.LogTail(4<<10)))
	}
	return nil
}
