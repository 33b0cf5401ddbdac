// Package healthcmd implements the commands that inspect a cluster:
//
//   - `kvctl status`, `kvctl top` and `kvctl member safe-to-stop` are built on the members' status
//     reports. Commands that wait for replica copies use CopyProgress.
//   - tree, space, heat, slow, lease status and support-bundle show how the cluster is used. They
//     never change the cluster's data.
//   - `kvctl events` filters and prints the event log of a cluster or a tenant.
//   - `kvctl console` serves the web console locally, and reaches the cluster with kvctl's
//     credentials.
package healthcmd
