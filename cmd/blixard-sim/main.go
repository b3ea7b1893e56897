// Command blixard-sim runs simulated clusters: one seed, or many in parallel processes until a check
// fails. The command can shrink a failure to a few lines.
//
//	blixard-sim run    WORLD [-events] [-follow NAMES] [-until WHEN]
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

// The exit codes.
const (
	exitOK     = 0
	exitFailed = 1 // a check has failed, or a goal is missed
	exitError  = 2 // the command could not do its work
)

// progressInterval is the least time between two lines that show the progress.
const progressInterval = 10 * time.Second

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
	case "fingerprints":
		return fingerprintsCommand(args[1:])
	case "worker":
		return workerCommand(args[1:])
	}
	return printUsage()
}

func printUsage() int {
	fmt.Fprint(os.Stderr, `usage:
  blixard-sim run WORLD [-events] [-until WHEN]       run one world
  blixard-sim soak -seeds K [-first N] [-jobs J]      run many seeds, with a process per core, until one fails
  blixard-sim soak -hours H [-report FILE]            run as many seeds as possible
  blixard-sim double -seeds K [-against PROGRAM]      run each seed in two processes
  blixard-sim shrink WORLD [-within 1m] [-o FILE]     reduce a failure to a few lines
  blixard-sim show WORLD [-o FILE]                    write a page with a timeline, for a browser
  blixard-sim enumerate [create|leader|fence|migration|volume|leave]   a crash at each point, one in each run
  blixard-sim mutants [-few] [NAME...]                report which check finds each planted bug
WORLD is -seed N [-profile P] [-mutant NAME], or the FILE of a transcript.
`)
	return exitError
}

func reportError(err error) int {
	fmt.Fprintln(os.Stderr, "blixard-sim:", err)
	return exitError
}

// secondsSince returns the time since start, rounded to seconds.
func secondsSince(start time.Time) time.Duration { return time.Since(start).Round(time.Second) }

// parseFlags parses flags that may also follow the other arguments, and returns those arguments.
func parseFlags(flags *flag.FlagSet, args []string) (rest []string, err error) {
	for {
		if err := flags.Parse(args); err != nil {
			return rest, err
		}
		if flags.NArg() == 0 {
			return rest, nil
		}
		rest = append(rest, flags.Arg(0))
		args = flags.Args()[1:]
	}
}

func runCommand(args []string) int {
	flags := flag.NewFlagSet("run", flag.ContinueOnError)
	which := worldFlags(flags)
	events := flags.Bool("events", false, "print what happens, without ticks, disk writes and Raft messages")
	var follow *regexp.Regexp
	flags.Func("follow", "print each change of the VMs, volumes and nodes whose names match this `regexp`", func(pattern string) (err error) {
		follow, err = regexp.Compile(pattern)
		return err
	})
	convergenceTimeout := flags.Duration("convergence-timeout", 0, "maximum time until the healed world is at rest (0: the guaranteed time)")
	asJSON := flags.Bool("json", false, "print the result as JSON")
	files, err := parseFlags(flags, args)
	if err != nil {
		return exitError
	}

	cfg, err := which.loadConfig(files)
	if err != nil {
		return reportError(err)
	}
	if *events {
		cfg.Log = os.Stdout
	}
	cfg.ConvergenceTimeout = *convergenceTimeout

	start := time.Now()
	simulation := sim.New(cfg)
	if follow != nil {
		report.Follow(simulation.World, follow, os.Stdout)
	}
	simulation.Run()
	result := simulation.Result()
	simulation.Close()

	if *asJSON {
		if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
			return reportError(fmt.Errorf("print the result: %w", err))
		}
		return exitOK
	}

	wall := time.Since(start).Round(time.Millisecond)
	fmt.Printf("seed %d: %v simulated in %v, %d events, %d steps\n", result.Seed, result.Simulated, wall, result.Events, result.Steps)
	if result.Failure != nil {
		printFailure(result, which, files, *convergenceTimeout)
		return exitFailed
	}
	fmt.Printf("faults: %v\nchecks: %v\nexemptions: %v\ntrace hash: %016x\n", result.Faults, result.Checks, result.Excused, result.Hash)
	return exitOK
}

// printFailure prints the report of a failed run, and repeats the run for the history of its records.
func printFailure(result sim.Result, which *worldSelector, files []string, convergenceTimeout time.Duration) {
	cfg, err := which.loadConfig(files)
	if err != nil {
		report.WriteFailure(result, os.Stdout, gitCommit())
		fmt.Fprintln(os.Stderr, "blixard-sim:", err)
		return
	}
	cfg.ConvergenceTimeout = convergenceTimeout
	report.WriteFailureWithHistory(result, cfg, os.Stdout, gitCommit())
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
