package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/sim"
)

const (
	maxSeeds = 100_000
	// maxMemory is several times what a test or a seed needs.
	maxMemory = 2 << 30
	// seedTime is several times the CPU time of the longest seed: one that takes longer
	// never ends.
	seedTime = 20 * time.Second
	// maxWallFactor limits the wall time of a process to a multiple of its CPU limit, to detect
	// deadlocks.
	maxWallFactor = 20
)

// search looks for the bugs of a sample, with the programs of a directory.
type search struct {
	sample
	root  string // of the repository
	dir   string
	limit time.Duration // CPU time for each bug
}

// sample describes the bugs in a directory's programs. The saved sample lets a later run continue,
// even if the code has changed.
type sample struct {
	Bugs []bug `json:"bugs"`
	// Flags of the tests of each package, which skip those that don't count.
	Flags map[string][]string `json:"flags"`
	// Clean has the trace hashes of seeds without a bug.
	Clean map[uint64]uint64 `json:"clean"`
}

// bug is a change that was built. Bugs are numbered from 1, in the order of the sample.
type bug struct {
	Key  string `json:"key"`
	Kind string `json:"kind"`
	Dir  string `json:"dir"`
	File string `json:"file"`
	Line int    `json:"line"`
	// Tests are the packages whose tests look for it.
	Tests []string `json:"tests"`
}

// finding is the result of the search for one bug.
type finding struct {
	Key string `json:"key"`
	// By is the test or the promise that caught it; empty: it survived.
	By string `json:"by,omitempty"`
	// Simulated reports that the simulator caught it, not a unit test.
	Simulated bool          `json:"simulated,omitempty"`
	CPU       time.Duration `json:"cpu"`
	Seeds     int           `json:"seeds,omitempty"`
	// Reached reports that the changed function ran, and Differs counts the seeds that ran
	// in another way than without the bug.
	Reached bool `json:"reached"`
	Differs int  `json:"differs,omitempty"`
}

// findBug runs the tests of the package and its importers, then seeds, until one fails or the time
// is up. Seeds of an earlier search are skipped.
func (s *search) findBug(number int, earlier finding) (finding, error) {
	b, f := s.Bugs[number-1], earlier
	f.Key = b.Key
	reached := filepath.Join(s.dir, fmt.Sprintf("reached-%d", number))
	defer os.Remove(reached)
	env := []string{fmt.Sprint("BLIXARD_BUG=", number), "BLIXARD_BUG_REACHED=" + reached}
	tests := b.Tests
	if f.Seeds > 0 {
		tests = nil
	}
	for _, of := range tests {
		by, cpu, err := s.runTests(of, env, s.limit-f.CPU)
		f.CPU += cpu
		if by != "" || err != nil {
			f.By = by
			return withReached(f, reached), err
		}
	}
	by, cpu, err := s.runSeeds(env, f.Seeds+1, s.limit-f.CPU, func(r sim.Result) {
		f.Seeds++
		if clean, known := s.Clean[r.Seed]; known && clean != r.Hash {
			f.Differs++
		}
	})
	f.CPU += cpu
	f.By, f.Simulated = by, by != ""
	return withReached(f, reached), err
}

func withReached(f finding, path string) finding {
	_, err := os.Stat(path)
	f.Reached = f.Reached || err == nil
	return f
}

var failedTest = regexp.MustCompile(`(?m)^\s*--- FAIL: (\S+)`)

// runTests runs the tests of a package, and returns the name of the first that fails.
func (s *search) runTests(of string, env []string, limit time.Duration) (by string, cpu time.Duration, err error) {
	program := testProgram(s.dir, of)
	if _, err := os.Stat(program); err != nil {
		return "", 0, nil // there are no tests
	}
	cmd := exec.Command(program, append([]string{"-test.failfast"}, s.Flags[of]...)...)
	cmd.Dir = filepath.Join(s.root, of)
	cmd.Env = append(os.Environ(), env...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	r, err := runLimited(cmd, nil, limits{limit, limit, maxMemory})
	switch {
	case err != nil || r.ok:
		return "", r.cpu, err
	case r.stopped != "":
		return of + ": " + r.stopped, r.cpu, nil
	}
	if m := failedTest.FindStringSubmatch(out.String()); m != nil {
		return of + ": " + m[1], r.cpu, nil
	}
	return of + ": the tests panic", r.cpu, nil
}

// runSeeds runs seeds, from first on, until one breaks a promise, which it returns.
func (s *search) runSeeds(env []string, first int, limit time.Duration, seen func(sim.Result)) (by string, cpu time.Duration, err error) {
	cmd := exec.Command(filepath.Join(s.dir, "blixard-sim"), "worker", fmt.Sprint("-seed=", first), fmt.Sprint("-last=", maxSeeds))
	cmd.Env = append(os.Environ(), env...)
	r, err := runLimited(cmd, func(line []byte) bool {
		var r sim.Result
		if err := json.Unmarshal(line, &r); err != nil {
			by = "the simulator prints something else"
			return false
		}
		seen(r)
		if r.Failure != nil {
			by = r.Failure.Promise
		}
		return by == ""
	}, limits{limit, seedTime, maxMemory})
	switch {
	case err != nil || by != "" || r.stopped == outOfTime:
	case r.stopped != "":
		by = "a seed: " + r.stopped
	case !r.ok:
		by = "the simulator's process ends"
	}
	return by, r.cpu, err
}

// Reasons for which a process is ended.
const (
	outOfTime = "out of time"
	endless   = "never ends"
	greedy    = "uses up the memory"
	waiting   = "never ends"
)

// run is how a process ended.
type run struct {
	cpu     time.Duration
	ok      bool   // with exit code 0
	stopped string // the reason for which it was ended; empty: it ended itself
}

// limits of a process.
type limits struct {
	cpu    time.Duration
	each   time.Duration // CPU time without a further line of output
	memory int64
}

// runLimited runs a process, and ends it and its children at a limit, or when line returns
// false. line gets each line of the output.
func runLimited(cmd *exec.Cmd, line func([]byte) bool, most limits) (run, error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	var out io.Reader
	if line != nil {
		var err error
		if out, err = cmd.StdoutPipe(); err != nil {
			return run{}, err
		}
	}
	if err := cmd.Start(); err != nil {
		return run{}, err
	}
	kill := func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	lines, ended := make(chan struct{}, 1), make(chan struct{})
	go func() {
		defer close(ended)
		if line != nil {
			in := bufio.NewScanner(out)
			in.Buffer(nil, 64<<20)
			for in.Scan() && line(in.Bytes()) {
				select {
				case lines <- struct{}{}:
				default:
				}
			}
			kill()
		}
		_ = cmd.Wait() // ProcessState has the result
	}()
	var r run
	start, last := time.Now(), time.Duration(0)
	for r.stopped == "" {
		select {
		case <-lines:
			last = cpuTime(cmd.Process.Pid)
			continue
		case <-time.After(100 * time.Millisecond):
		case <-ended:
			r.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
			r.ok = cmd.ProcessState.Success()
			return r, nil
		}
		switch cpu := cpuTime(cmd.Process.Pid); {
		case cpu-last > most.each:
			r.stopped = endless
		case cpu > most.cpu:
			r.stopped = outOfTime
		case residentMemory(cmd.Process.Pid) > most.memory:
			r.stopped = greedy
		case time.Since(start) > maxWallFactor*most.cpu+time.Minute:
			r.stopped = waiting
		}
	}
	kill()
	<-ended
	r.cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return r, nil
}

// cpuTime returns the CPU time that a process has used; 0 when it has ended.
func cpuTime(pid int) time.Duration {
	var t unix.Timespec
	const scheduled = 2 // of the kernel's clocks of a process, the one that counts all its threads
	if unix.ClockGettime(int32(^pid<<3|scheduled), &t) != nil {
		return 0
	}
	return time.Duration(t.Nano())
}

// residentMemory returns the resident memory of a process; 0 when it has ended.
func residentMemory(pid int) int64 {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	var total, resident int64
	fmt.Sscan(string(b), &total, &resident)
	return resident * int64(os.Getpagesize())
}

// testFlags returns flags that skip the tests of each package that don't count: those of
// files that can rewrite the output which they compare with, and those of the source text.
// rapid must not write what failed into the working tree.
func testFlags(root string) (map[string][]string, error) {
	flags := map[string][]string{}
	for _, of := range pure {
		files, err := filepath.Glob(filepath.Join(root, of, "*_test.go"))
		if err != nil {
			return nil, err
		}
		names := map[string]bool{"TestNone": true}
		for _, file := range files {
			b, err := os.ReadFile(file)
			if err != nil {
				return nil, err
			}
			if bytes.Contains(b, []byte(`"pgregory.net/rapid"`)) {
				flags[of] = []string{"-rapid.nofailfile"}
			}
			if !regexp.MustCompile(`datadriven"|"rewrite"|go/packages"`).Match(b) {
				continue
			}
			for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)\(`).FindAllSubmatch(b, -1) {
				names[string(m[1])] = true
			}
		}
		flags[of] = append(flags[of], "-test.skip=^("+strings.Join(slices.Sorted(maps.Keys(names)), "|")+")$")
	}
	return flags, nil
}
