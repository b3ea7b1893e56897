// Package e2e tests the built programs as real processes:
//
//	c := startCluster(t, 3)
//	c.Must("vm", "create", "web", "--process", "--", "/bin/sleep", "1000")
//	c.HostOf("web").Kill()
//
// Each node has private directories. All remaining processes are killed at the end of a test. A
// failed test prints the end of every node's log.
package e2e
