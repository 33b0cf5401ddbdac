// Package healthcmd implements `kvctl status`, `kvctl top` and `kvctl member safe-to-stop`, which
// are built on the members' status reports. Commands that wait for replica copies use CopyProgress.
//
// # MERGED internal feature diagnostics cli
//
// Package cli implements the kvctl commands that show how a cluster is used: tree, space, heat,
// slow, lease status and support-bundle. They never change the cluster's data.
//
// # MERGED internal feature events cli
//
// Package cli implements kvctl events, which filters and prints the event log of a cluster or a
// tenant.
//
// # MERGED internal feature webconsole cli
//
// Package cli implements `kvctl console`, which serves the web console locally and reaches the
// cluster with kvctl's credentials.
package healthcmd
