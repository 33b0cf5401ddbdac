package balance_test

import (
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
)

func init() { balance.SchedulerRules = scheduler.LoadRules }
