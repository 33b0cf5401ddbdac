// Command kvctl is kvd's command line client. It imports etcdctl's own commands, so that their
// flags and output match etcd's, and adds commands for kvd's own features, such as "shard" and
// "cluster", and for snapshot files.
//
// It owns the commands that call kvd's ShardAdmin service on the client port, the display format of
// keys, and the KVCTL_* environment variables, which work alongside ETCDCTL_*. Flags take
// precedence over both, and both over a context. resolveTarget applies them once for every command.
//
// # etcdctl's commands
//
// When they fail, etcdctl's commands exit the process and give little explanation. kvctl therefore
// does as much as it can before running them: it reads the environment, diagnoses unreachable
// endpoints (reach), resolves member names to IDs, and validates and rewrites the input of txn. It
// reimplements a command, with the same output, only where etcdctl's package cannot be adapted:
// `snapshot save`, `endpoint health`, and `member list` with versions.
//
// kvctl must never change what an etcdctl command prints on success in machine-readable formats,
// except by adding to it. It must never accept input that it would misinterpret.
package main
