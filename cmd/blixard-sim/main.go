// Command blixard-sim runs simulated clusters: one seed, or many in parallel processes until a check
// fails. The command can shrink a failure to a few lines. `blixard sim` executes it.
//
//	blixard-sim run    WORLD [-events] [-follow NAMES] [-until STEP]
//	blixard-sim soak   -seeds K [-first N] [-jobs J] [-out DIR]
//	blixard-sim soak   -hours H [-report FILE]
//	blixard-sim double -seeds K [-against PROGRAM]
//	blixard-sim shrink WORLD [-within 1m] [-o FILE]
//	blixard-sim show   WORLD [-o FILE]
//	blixard-sim enumerate [create|leader|fence|migration|volume|leave]
//	blixard-sim mutants [-few] [NAME...]
//
// WORLD is -seed N [-profile P] [-mutant NAME], or the file of a transcript.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/report"
)

func main() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(800) // a World is small, and makes much garbage
	}
	useHugePages()
	os.Exit(dispatchCommand(os.Args[1:]))
}

// useHugePages asks Linux for huge pages for the part of the heap that the next allocations reuse.
// Many distributions give them only on request, and a World follows pointers all over its heap.
func useHugePages() {
	heap := make([]byte, 256<<20)
	_ = syscall.Madvise(heap, syscall.MADV_HUGEPAGE) // a failure only costs speed
	runtime.GC()
}

func dispatchCommand(args []string) int {
	if len(args) == 0 {
		return printUsage()
	}
	switch args[0] {
	case "run":
		return runCommand(args[1:])
	case "soak":
		return soakCommand(args[1:])
	case "shrink":
		return shrinkCommand(args[1:])
	case "show":
		return showCommand(args[1:])
	case "enumerate":
		return enumerateCommand(args[1:])
	case "mutants":
		return searchMutants(args[1:])
	case "mutant":
		return mutantCommand(args[1:])
	case "double":
		return doubleCommand(args[1:])
	case "marks":
		return marksCommand(args[1:])
	case "worker":
		return workerCommand(args[1:])
	}
	return printUsage()
}

func printUsage() int {
	fmt.Fprint(os.Stderr, `usage:
  blixard-sim run WORLD [-events] [-until STEP]       run one world
  blixard-sim soak -seeds K [-first N] [-jobs J]      run many seeds, with a process per core, until one fails
  blixard-sim soak -hours H [-report FILE]            run as many seeds as possible
  blixard-sim double -seeds K [-against PROGRAM]      run each seed in two processes
  blixard-sim shrink WORLD [-within 1m] [-o FILE]     reduce a failure to a few lines
  blixard-sim show WORLD [-o FILE]                    write a page with a timeline, for a browser
  blixard-sim enumerate [create|leader|fence|migration|volume|leave]   a crash at each point, one in each run
  blixard-sim mutants [-few] [NAME...]                report which check finds each planted bug
WORLD is -seed N [-profile P] [-mutant NAME], or the FILE of a transcript.
`)
	return 2
}

func reportError(err error) int {
	fmt.Fprintln(os.Stderr, "blixard-sim:", err)
	return 2
}

// parseFlags parses flags that may also follow the other arguments, and returns those arguments.
func parseFlags(f *flag.FlagSet, args []string) (rest []string, err error) {
	for {
		if err := f.Parse(args); err != nil || f.NArg() == 0 {
			return rest, err
		}
		rest = append(rest, f.Arg(0))
		args = f.Args()[1:]
	}
}

func runCommand(args []string) int {
	f := flag.NewFlagSet("run", flag.ContinueOnError)
	which := worldFlags(f)
	events := f.Bool("events", false, "print what happens, without ticks, disk writes and Raft messages")
	var follow *regexp.Regexp
	f.Func("follow", "print each change of the VMs, volumes and nodes whose names match this `regexp`", func(s string) (err error) {
		follow, err = regexp.Compile(s)
		return err
	})
	patience := f.Duration("patience", 0, "maximum time until the healed world is at rest (0: the guaranteed time)")
	asJSON := f.Bool("json", false, "print the result as JSON")
	files, err := parseFlags(f, args)
	if err != nil {
		return 2
	}
	cfg, err := which.loadConfig(files)
	if err != nil {
		return reportError(err)
	}
	if *events {
		cfg.Log = os.Stdout
	}
	cfg.Patience = *patience
	start := time.Now()
	s := sim.New(cfg)
	defer s.Close()
	if follow != nil {
		report.Follow(s.World, follow, os.Stdout)
	}
	s.Run()
	r := s.Result()
	if *asJSON {
		if err := json.NewEncoder(os.Stdout).Encode(r); err != nil {
			return reportError(err)
		}
		return 0
	}
	fmt.Printf("seed %d: %v simulated in %v, %d events, %d steps\n", r.Seed, r.Simulated, time.Since(start).Round(time.Millisecond), r.Events, r.Steps)
	fmt.Printf("faults: %v\nchecks: %v\ntrace hash: %016x\n", r.Faults, r.Checks, r.Hash)
	if r.Failure != nil {
		report.WriteFailure(r, os.Stdout, gitCommit())
		return 1
	}
	return 0
}

// gitCommit returns the commit of this build, or else that of the working directory.
func gitCommit() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				return s.Value
			}
		}
	}
	out, err := exec.Command("git", "describe", "--always", "--abbrev=12", "--dirty=*", "--exclude=*").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(out))
}
