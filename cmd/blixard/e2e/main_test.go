package e2e

import (
	"flag"
	"fmt"
	"os"
	"testing"
)

func TestMain(m *testing.M) {
	RunIfHelper()
	flag.StringVar(&bin, "programs", "", "test the programs in this directory, an absolute path, instead of building them")
	flag.Parse()
	if testing.Short() {
		return // every test runs the programs
	}
	if flag.Lookup("test.list").Value.String() != "" {
		os.Exit(m.Run()) // a list needs no programs
	}
	// These tests mostly wait for leases and boots, so they need more parallelism than a small machine
	// has cores. Each has several daemons, so with more of them, a guest gets too little of two cores to boot in time.
	if f := flag.Lookup("test.parallel"); f.Value.String() == f.DefValue {
		f.Value.Set("5")
	}

	tearDown, err := SetUp()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer tearDown()
	m.Run()
}
