package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// projectDocs is the path of the docs directory, relative to this module.
const projectDocs = "../../docs"

// suiteOptions holds the flags for running the predefined benchmark groups instead of the
// benchmarks that -cells names.
type suiteOptions struct {
	figures, floors, render, fresh, quick bool
	groups                                []string
	docs                                  string
	// overrides lists the flags on the command line that change what is measured.
	overrides []string
}

// neutralFlags lists the flags that do not change what is measured, and so are allowed for
// published results.
var neutralFlags = strings.Fields("figures groups fresh docs dir kvd kvctl etcd etcdctl etcdutl etcd-tool retries gate")

// parse adds the suite's flags to fs, and parses args.
func (s *suiteOptions) parse(fs *flag.FlagSet, args []string) error {
	fs.BoolVar(&s.figures, "figures", false, "measure the groups that "+resultsFile+" lacks, check their floors, save them there, and render")
	fs.BoolVar(&s.floors, "floors", false, "measure and check all cells of the groups that have a floor, and save nothing")
	fs.BoolVar(&s.render, "render", false, "only generate the page's tables and the chart from "+resultsFile)
	fs.BoolVar(&s.fresh, "fresh", false, "with -figures: discard the saved results, for example those of another build")
	fs.BoolVar(&s.quick, "quick", false, "run the groups with one very short round, to test the benchmark; floors are not enforced")
	fs.StringVar(&s.docs, "docs", projectDocs, "`directory` of the results, the page and the chart")
	fs.Func("groups", "measure only these `groups`, even if they are saved: "+strings.Join(groupNames(), ", "), func(list string) error {
		s.groups = strings.Split(list, ",")
		return nil
	})
	if err := fs.Parse(args); err != nil {
		return err
	}
	fs.Visit(func(f *flag.Flag) {
		if !slices.Contains(neutralFlags, f.Name) {
			s.overrides = append(s.overrides, fmt.Sprintf("-%s=%s", f.Name, f.Value))
		}
	})
	switch {
	case fs.NArg() > 0:
		return fmt.Errorf("unexpected argument %q", fs.Arg(0))
	case s.figures && s.floors:
		return errors.New("-figures also checks the floors; leave out -floors")
	case !s.figures && !s.floors && (s.quick || s.fresh || s.groups != nil):
		return errors.New("-groups, -fresh and -quick need -figures or -floors")
	}
	return nil
}

// runSuite runs the predefined benchmark groups. A group that fails does not stop the others.
func runSuite(ctx context.Context, o *options, args []string) error {
	s := o.suite
	if s.figures && len(s.overrides) > 0 && s.docs == projectDocs {
		return fmt.Errorf("the published figures cannot be measured with %s; name a scratch directory with -docs", strings.Join(s.overrides, " "))
	}
	if s.quick {
		args = append(strings.Fields(quickFlags), args...)
	}
	selected, err := selectGroups(s.groups, s.floors)
	if err != nil {
		return err
	}
	// Check the flags of all steps and build their tools before any time is spent on measuring.
	o.ops = nil
	for _, g := range selected {
		for _, st := range g.steps {
			parsed, err := g.options(st.flags, args)
			if err != nil {
				return err
			}
			o.ops = append(o.ops, parsed.ops...)
		}
	}
	if err := o.prepare(ctx); err != nil {
		return err
	}
	defer os.RemoveAll(o.dir)
	all := &results{Groups: map[string]groupResult{}}
	if s.figures {
		now, err := describeSetup(ctx, o)
		if err != nil {
			return err
		}
		if all, err = resume(s.docs, now, s.fresh); err != nil {
			return err
		}
	}
	failed := all.measure(ctx, s, selected, func(g group) (*report, error) { return g.measure(ctx, o, args) })
	switch missing := all.missing(); {
	case s.floors:
	case len(missing) == 0:
		failed = errors.Join(failed, render(s.docs))
	default:
		fmt.Printf("not measured yet: %s; run -figures without -fresh and -groups to continue\n", strings.Join(missing, ", "))
	}
	if !s.quick {
		failed = errors.Join(failed, all.failures())
	}
	if failed == nil && !s.quick {
		fmt.Printf("kvd kept all floors of the measured groups (%d)\n", len(all.Groups))
	}
	return failed
}

// measure runs the selected benchmark groups and stores their results in the receiver. With the
// -figures flag, it saves the results to disk after each group. It skips a group whose results are
// already saved, unless the -groups flag names that group.
func (all *results) measure(ctx context.Context, s suiteOptions, selected []group, measure func(group) (*report, error)) (failed error) {
	for _, g := range selected {
		if _, saved := all.Groups[g.name]; saved && s.groups == nil {
			fmt.Printf("== %s: already saved\n", g.name)
			continue
		}
		fmt.Printf("== %s\n", g.name)
		began := time.Now()
		r, err := measure(g)
		if ctx.Err() != nil {
			return errors.Join(failed, fmt.Errorf("group %s was interrupted", g.name))
		}
		if err != nil {
			fmt.Printf("== %s FAILED: %v\n", g.name, err)
			failed = errors.Join(failed, fmt.Errorf("group %s: %w", g.name, err))
			continue
		}
		all.Groups[g.name] = groupResult{Date: began.UTC().Format(time.DateOnly), Failures: r.failures(), Figures: r.figures}
		if s.figures {
			if err := all.save(s.docs); err != nil {
				return errors.Join(failed, err)
			}
		}
		fmt.Printf("== %s took %v; missed floors and cells with errors: %d\n", g.name, time.Since(began).Round(time.Second), len(r.failures()))
	}
	return failed
}
