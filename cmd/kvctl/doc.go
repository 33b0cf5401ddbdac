// Command kvctl is kvd's command line client. It imports etcdctl's own commands, so that their
// flags and output match etcd's, and adds commands for kvd's own features, such as "shard" and
// "cluster", and for snapshot files.
//
// This package assembles the command tree, adapts etcdctl's commands, and has the commands that
// belong to no feature, such as "cert". The other commands are in admincmd, backupcmd, healthcmd,
// historycmd, migratecmd and tenantcmd. What they share is in package cli.
//
// # etcdctl's commands
//
// When they fail, etcdctl's commands exit the process and give little explanation. kvctl therefore
// does as much as it can before running them: it reads the environment, diagnoses unreachable
// endpoints, resolves member names to IDs, and validates and rewrites the input of txn. It
// reimplements a command, with the same output, only where etcdctl's package cannot be adapted:
// `snapshot save`, `endpoint health`, and `member list` with versions.
//
// kvctl must never change what an etcdctl command prints on success in machine-readable formats,
// except by adding to it. It must never accept input that it would misinterpret.
package main
