// Package pods generates synthetic Kubernetes pods for benchmarks of large stores.
//
// The pods are in the protobuf encoding that the API server stores. They belong to 2,000 workloads
// of unequal size, have managed fields and random identifiers, and are about 12 KB large. Their
// shape matters because it determines how well a store compresses. They have not been compared with
// the pods of a real cluster.
//
// All output is a function of its arguments, so a reader can check a value without a copy of the
// store.
package pods
