package main

import (
	"github.com/spf13/cobra"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

func reads(phase string) cli.Operation { return cli.Operation{Phase: phase, Outcome: cli.Unchanged} }

// changes describes a request whose result is unknown until the cluster responds.
func changes(phase, check string) cli.Operation {
	return cli.Operation{Phase: phase, Outcome: "The change may have been applied, or may still be applied.", Check: check}
}

// continues describes work that the cluster finishes without kvctl.
func continues(phase, work, check string) cli.Operation {
	return cli.Operation{Phase: phase, Outcome: "If the cluster has started the " + work + ", it continues.", Check: check}
}

// resumes describes work that kvctl does step by step.
func resumes(phase string) cli.Operation {
	return cli.Operation{Phase: phase, Outcome: "The work has stopped, and may be partly done. Run the command again to continue."}
}

// operations lists the commands that can take more than a few seconds. An entry without an outcome
// belongs to a command that explains an interruption itself.
var operations = map[string]cli.Operation{
	"auth apply": resumes("Applying the users"),

	"backup list":     reads("Reading the backup"),
	"backup prefer":   resumes("Updating the backup"),
	"backup rebuild":  resumes("Rebuilding from the backup"),
	"backup restore":  reads("Reading the backup"),
	"backup snapshot": continues("Waiting for the base snapshot", "snapshot", "backup status"),
	"backup start":    changes("Starting the backup", "backup status"),
	"backup stop":     changes("Stopping the backup", "backup status"),
	"backup verify":   {Phase: "Verifying the backup", Outcome: "The verification has stopped, and is incomplete."},

	"cluster settings reset": changes("Resetting the setting", "cluster settings list"),
	"cluster settings set":   changes("Changing the setting", "cluster settings list"),

	"defrag": {Phase: "Defragmenting", Outcome: "Members keep freeing space in the background, but may not have erased all discarded history. " +
		"To wait for that, run defrag again with a longer --command-timeout."},
	"endpoint hashkv": {Phase: "Hashing the keys", Outcome: cli.Unchanged, Etcdctl: true},
	"events":          reads("Reading the events"),
	"history":         reads("Reading the history"),

	"limit remove": changes("Removing the limit", "limit list"),
	"limit set":    changes("Setting the limit", "limit list"),

	"member remove":       reads("Removing the member"),
	"member safe-to-stop": reads("Checking the members"),

	"migrate abort":  changes("Aborting the migration", "migrate status"),
	"migrate back":   {Phase: "Replicating to etcd", Outcome: "This command has stopped replicating.", Check: "migrate status"},
	"migrate check":  reads("Checking both clusters"),
	"migrate copy":   resumes("Preparing the copy"),
	"migrate start":  {Phase: "Preparing the standby"},
	"migrate switch": {Phase: "Cutting over"},
	"migrate verify": {Phase: "Comparing", Outcome: "The comparison has stopped. Replication is not affected."},

	"recover": reads("Planning the recovery"),

	"shard cancel":    changes("Canceling", "shard list"),
	"shard merge":     continues("Merging the shards", "merge", "shard list"),
	"shard move":      continues("Moving the replica", "move", "status --watch"),
	"shard rebalance": {Phase: "Running the balancer", Outcome: "Operations that the balancer has started continue.", Check: "status"},
	"shard rebuild":   continues("Rebuilding the replica", "rebuild", "shard list"),
	"shard split":     changes("Splitting the shard", "shard list"),
	"shard transfer":  changes("Transferring the shard", "shard list"),

	"snapshot restore": reads("Checking the snapshot"),
	"snapshot save":    {Phase: "Waiting for the snapshot", Outcome: "The download has stopped, and no snapshot was saved."},
	"snapshot status":  reads("Reading the snapshot"),

	"space":          reads("Measuring the keys"),
	"support-bundle": {Phase: "Collecting from the members", Outcome: "The collection has stopped. Run the command again for a complete bundle."},
	"tree":           reads("Reading the keys"),
	"undo":           reads("Planning the undo"),

	"standby start":  changes("Connecting to the source", "standby status"),
	"standby stop":   changes("Stopping the standby", "standby status"),
	"standby verify": {Phase: "Comparing", Outcome: "The comparison has stopped. Replication is not affected."},

	"tenant apply":    resumes("Applying the tenants"),
	"tenant create":   changes("Creating the tenant", "tenant list"),
	"tenant delete":   changes("Deleting the tenant", "tenant list"),
	"tenant export":   reads("Reading the tenants"),
	"tenant purge":    changes("Purging the tenant", "tenant list --deleted"),
	"tenant rename":   changes("Renaming the tenant", "tenant list"),
	"tenant restore":  reads("Reading the snapshot"),
	"tenant set":      changes("Changing the tenant", "tenant export"),
	"tenant undelete": changes("Undeleting the tenant", "tenant list"),
}

// trackOperations applies the entries of operations to a command tree.
func trackOperations(cmd *cobra.Command) {
	if o, listed := operations[cli.CommandName(cmd)]; listed {
		o.Track(cmd)
	}
	for _, child := range cmd.Commands() {
		trackOperations(child)
	}
}
