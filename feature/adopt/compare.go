package adopt

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/feature/adopt/files"
	"github.com/kvd-io/kvd/feature/adopt/plan"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// disagreeDelay is how long a member serves its report before it exits over a difference, so that
// the other members can report the difference too.
const disagreeDelay = 2 * time.Second

func (c *conversion) compare(windows map[uint64]plan.Window) {
	digests := map[uint64]plan.Digest{} // the published map must not change
	maps.Copy(digests, c.digests)
	for id, w := range windows {
		digests[id] = c.info.Fingerprint.Digest(w)
	}
	c.digests = digests
}

// checkSpaceFor checks the disk space for the source's file, which can be much larger than this
// member's database.
func (c *conversion) checkSpaceFor(d plan.Decision) error {
	info := *c.info
	info.Bytes, info.StoreBytes = d.Source.Bytes, d.Source.StoreBytes
	if err := checkSpace(c.cfg, &info); err != nil {
		return fmt.Errorf("the data comes from member %x, whose database has %d MiB: %w", d.Source.Member, info.Bytes>>20, err)
	}
	c.spaceFor = info.Bytes
	return nil
}

func (c *conversion) logOutliers(d plan.Decision) {
	if len(d.Outliers) > 0 {
		c.log.Warn("adopting etcd: using the majority's data, because a member's database differs",
			zap.String("members", describe(d.Outliers)), zap.Strings("differences", d.Differences))
	}
}

func (c *conversion) disagree(ctx context.Context, d plan.Decision) error {
	timeutil.Sleep(ctx, disagreeDelay)
	what := "the members' data differs, and no majority shows which is correct"
	advice := "start etcd, find and remove the corrupt member"
	if len(d.Outliers) > 0 {
		what = "the data of " + describe(d.Outliers) + " differs from the majority's"
		advice = "start etcd only on the members with the correct data, remove the other members"
	}
	if c.dir.Stage == files.Fenced {
		advice = "run kvctl adopt undo, " + advice
	}
	return fmt.Errorf("%s (%s): check that no member has a data directory from before a restore; then %s, and convert again",
		what, strings.Join(d.Differences, "; "), advice)
}

func describe(members []plan.Member) string {
	var names []string
	for _, m := range members {
		names = append(names, fmt.Sprintf("%s (%x)", m.Name, m.ID))
	}
	return strings.Join(names, ", ")
}
