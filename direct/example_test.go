package direct_test

import (
	"context"
	"fmt"
	"log"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"

	"github.com/kvd-io/kvd/direct"
)

// List all members as endpoints, and use the client like any etcd client.
func Example() {
	client, err := direct.New(clientv3.Config{
		Endpoints: []string{"http://m1:2379", "http://m2:2379", "http://m3:2379"},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	client.KV = namespace.NewKV(client.KV, "app/")

	ctx := context.Background()
	if _, err := client.Put(ctx, "hello", "world"); err != nil {
		log.Fatal(err)
	}
	got, err := client.Get(ctx, "hello")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", got.Kvs[0].Value)
}
