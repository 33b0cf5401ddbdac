// Package embed runs a kvd member inside a Go program, as a built-in store or for tests. Stock
// clients connect to it as to any other etcd:
//
//	member, err := embed.Start(embed.Config{DataDir: "store.kvd"})
//	if err != nil {
//		return err
//	}
//	defer member.Close()
//	select {
//	case <-member.Ready():
//	case <-member.Done():
//		return member.Err()
//	}
//	client, err := clientv3.New(clientv3.Config{Endpoints: member.Endpoints()})
//
// An embedded member has all the features and settings of the kvd command, and can be part of a
// cluster whose other members run elsewhere. The program keeps control of process-wide concerns:
// signals, garbage collector settings, the environment and the standard streams.
//
// docs/embedding.md lists the dependencies that must stay pinned, and what a member shares with the
// program.
//
// The package only starts and stops members. Its exported API is stable.
package embed
