package embed_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/embed"
)

// This example runs a member inside the program, and uses it through etcd's client.
func Example() {
	dir, err := os.MkdirTemp("", "kvd-example-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	member, err := embed.Start(embed.Config{DataDir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer member.Close()
	select {
	case <-member.Ready():
	case <-member.Done():
		log.Fatal(member.Err())
	}

	client, err := clientv3.New(clientv3.Config{Endpoints: member.Endpoints()})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := client.Put(ctx, "hello", "world"); err != nil {
		log.Fatal(err)
	}
	got, err := client.Get(ctx, "hello")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", got.Kvs[0].Value)
	// Output: world
}
