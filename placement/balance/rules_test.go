package balance_test

import (
	"github.com/kvd-io/kvd/internal/store/scheduler"
	"github.com/kvd-io/kvd/placement/balance"
)

func init() { balance.SchedulerRules = scheduler.LoadRules }
