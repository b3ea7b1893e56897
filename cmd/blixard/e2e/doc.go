// Package e2e tests the built programs as real processes:
//
//	c := startCluster(t, 3)
//	c.Must("vm", "create", "web", "--process", "--", "/bin/sleep", "1000")
//	c.HostOf("web").Kill()
//
// Each node has private directories. All remaining processes are killed at the end of a test. A
// failed test prints the end of every node's log.
//
// A dialogue of commands and their output is a file in testdata/script; see TestScripts.
//
// The files without _test are the harness that package torture shares, mostly through export.go. They can't use the other files.
//
// Each feature has one short test with real guests. The other long tests call testtier.SkipUnlessSlow, and run
// in scripts/test-slow. With -short, no test runs.
package e2e
