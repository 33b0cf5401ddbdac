// Command measure runs one measurement on a local cluster, prints the results, and exits with 1 if
// a check fails. All traffic stays on this machine, and no files are left behind unless a flag asks
// for them.
//
//	go run ./tests/measure                  # list the measurements
//	go run ./tests/measure splits -h        # list the flags of one
//	go run ./tests/measure splits -splits 20 -rate 130
//
// To add a measurement, write a function that registers its flags and returns the function to run,
// and list it in commands. Use withCluster to start members, and package load for the clients.
package main
