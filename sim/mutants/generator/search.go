package main

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// maxMemory is several times what a test or a seed needs.
	maxMemory = 2 << 30
	// maxSeedCPU is several times the CPU time of the longest seed.
	maxSeedCPU = 20 * time.Second
	// quickTest is the CPU time below which the start of a process costs more than the test. Such
	// tests share a process.
	quickTest = 40 * time.Millisecond
	// simulator is the package of the stories and seeds.
	simulator = "sim"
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
	Bugs   []bug   `json:"bugs"`
	Trials []trial `json:"trials"`
}

// bug is a change that was built. Bugs are numbered from 1, in the order of the sample.
type bug struct {
	Key  string `json:"key"`
	Kind string `json:"kind"`
	Dir  string `json:"dir"`
	File string `json:"file"`
	Line int    `json:"line"`
}

// trial is one process that may catch a bug, with either tests or a seed.
type trial struct {
	Package string   `json:"package"`
	Tests   []string `json:"tests,omitempty"`
	Seed    uint64   `json:"seed,omitempty"`

	// The other fields describe the run without a bug.
	CPU  time.Duration `json:"cpu"`
	Hash uint64        `json:"hash,omitempty"`
	// Reaches has the bugs whose statements ran. No other bug can change the trial's result.
	Reaches []int `json:"reaches"`
}

// finding is the result of the search for one bug.
type finding struct {
	Key string `json:"key"`
	// By is the test or the promise that caught the bug, or empty for a survivor.
	By string `json:"by,omitempty"`
	// Simulated reports that a story or a seed caught the bug, not a unit test.
	Simulated bool          `json:"simulated,omitempty"`
	CPU       time.Duration `json:"cpu"`
	// Trials counts the trials that ran, Seeds the seeds among them, and Differs the seeds whose
	// trace the bug has changed.
	Trials  int `json:"trials"`
	Seeds   int `json:"seeds,omitempty"`
	Differs int `json:"differs,omitempty"`
}

// recordTrials runs the tests of the packages without a bug. If the simulator is among them, it
// also runs seeds for seedCPU. A failure is an error, because it would catch each bug.
func (s *search) recordTrials(packages []string, seedCPU time.Duration) error {
	for _, dir := range packages {
		names, err := countingTests(s.root, dir)
		if err != nil {
			return err
		}
		for _, name := range names {
			if _, err := s.recordTrial(trial{Package: dir, Tests: []string{name}}); err != nil {
				return err
			}
		}
	}

	if !slices.Contains(packages, simulator) {
		return nil
	}
	for seed := uint64(1); seedCPU > 0; seed++ {
		cpu, err := s.recordTrial(trial{Package: simulator, Seed: seed})
		if err != nil {
			return err
		}
		seedCPU -= cpu
	}
	return nil
}

// recordTrial runs a trial without a bug, adds it to the sample, and returns its CPU time.
func (s *search) recordTrial(t trial) (time.Duration, error) {
	reachedPath := filepath.Join(s.dir, "reached")
	if err := os.WriteFile(reachedPath, nil, 0o644); err != nil {
		return 0, err
	}
	result, err := s.runTrial(t, "BLIXARD_BUG_REACHED="+reachedPath, time.Minute)
	if err != nil {
		return 0, err
	}
	if result.failure != "" {
		return 0, fmt.Errorf("a check fails without a bug: %s", result.failure)
	}

	t.Reaches, err = readNumbers(reachedPath)
	if err != nil {
		return 0, err
	}
	t.CPU = result.cpu
	t.Hash = result.hash
	s.Trials = append(s.Trials, t)
	return t.CPU, nil
}

// readNumbers reads the file that mutant.Reach writes.
func readNumbers(path string) (numbers []int, err error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	for word := range strings.FieldsSeq(string(content)) {
		number, err := strconv.Atoi(word)
		if err != nil {
			return nil, err
		}
		numbers = append(numbers, number)
	}
	return numbers, nil
}

// trialsFor returns the trials that reach a bug, the cheapest first.
func (s *sample) trialsFor(number int) (list []trial) {
	shared := map[string]int{} // by package, the index of the trial with its quick tests
	for _, t := range s.Trials {
		if !slices.Contains(t.Reaches, number) {
			continue
		}

		isQuickTest := t.Seed == 0 && t.CPU < quickTest
		if isQuickTest {
			if i, ok := shared[t.Package]; ok {
				list[i].Tests = slices.Concat(list[i].Tests, t.Tests)
				continue
			}
			shared[t.Package] = len(list)
		}
		list = append(list, t)
	}

	slices.SortStableFunc(list, func(a, b trial) int { return cmp.Compare(a.CPU, b.CPU) })
	return list
}

// findBug continues the search for a bug, until a trial fails or the next one exceeds the limit.
func (s *search) findBug(number int, found finding) (finding, error) {
	found.Key = s.Bugs[number-1].Key
	remaining := s.trialsFor(number)[found.Trials:]
	for _, next := range remaining {
		if found.By != "" || found.CPU+next.CPU > s.limit {
			break
		}
		result, err := s.runTrial(next, fmt.Sprint("BLIXARD_BUG=", number), next.maxCPU())
		if err != nil {
			return found, err
		}

		found.Trials++
		found.CPU += result.cpu
		found.By = result.failure
		found.Simulated = result.failure != "" && next.Package == simulator
		if next.Seed != 0 {
			found.Seeds++
		}
		if result.hash != next.Hash {
			found.Differs++
		}
	}
	return found, nil
}

// maxCPU returns the CPU time after which a trial with a bug counts as endless.
func (t trial) maxCPU() time.Duration {
	if t.Package == simulator {
		return maxSeedCPU
	}
	sharedTests := time.Duration(len(t.Tests)) * quickTest
	return 3*time.Second + 10*t.CPU + sharedTests
}

// outcome is the result of one run of a trial.
type outcome struct {
	failure string // empty if the trial passed
	cpu     time.Duration
	hash    uint64 // of a seed's trace
}

var failedTest = regexp.MustCompile(`(?m)^\s*--- FAIL: (\S+)`)

// runTrial runs a trial with one more environment variable.
func (s *search) runTrial(t trial, variable string, maxCPU time.Duration) (outcome, error) {
	var out bytes.Buffer
	name, cmd := s.commandOf(t)
	cmd.Dir = filepath.Join(s.root, t.Package)
	cmd.Stdout = &out
	// Property tests must draw the same values in each run, and write nothing into the working tree.
	cmd.Env = append(os.Environ(), variable, "GOMAXPROCS=1", "GOGC=400", "RAPID_SEED=1", "RAPID_NOFAILFILE=true", "RAPID_SHRINKTIME=0s")
	end, err := runLimited(cmd, maxCPU, maxMemory)
	if err != nil {
		return outcome{}, err
	}

	if match := failedTest.FindSubmatch(out.Bytes()); match != nil {
		return outcome{cpu: end.cpu, failure: name + ": " + string(match[1])}, nil
	}
	if !end.ok {
		return outcome{cpu: end.cpu, failure: name + ": " + cmp.Or(end.killed, "panics")}, nil
	}
	if t.Seed == 0 {
		return outcome{cpu: end.cpu}, nil
	}

	var printed struct { // a part of sim.Result
		Hash    uint64
		Failure *struct{ Promise string }
	}
	if err := json.Unmarshal(out.Bytes(), &printed); err != nil {
		return outcome{}, err
	}
	result := outcome{cpu: end.cpu, hash: printed.Hash}
	if printed.Failure != nil {
		result.failure = name + ": " + printed.Failure.Promise
	}
	return result, nil
}

// commandOf returns the process of a trial, and the trial's name in a failure.
func (s *search) commandOf(t trial) (name string, cmd *exec.Cmd) {
	if t.Seed == 0 {
		pattern := "^(" + strings.Join(t.Tests, "|") + ")$"
		return t.Package, exec.Command(testProgram(s.dir, t.Package), "-test.failfast", "-test.run="+pattern)
	}

	cmd = exec.Command(filepath.Join(s.dir, "blixard-sim"), "worker")
	cmd.Stdin = bytes.NewReader(binary.BigEndian.AppendUint64(nil, t.Seed))
	return fmt.Sprint("seed ", t.Seed), cmd
}

var (
	testFunction = regexp.MustCompile(`(?m)^func (Test\w+)\(\w+ \*testing\.T\)`)
	// notCounting matches test files that can rewrite their expected output, or that read the source.
	notCounting = regexp.MustCompile(`datadriven"|"rewrite"|go/packages"`)
)

// countingTests returns the tests of a package whose failure counts as catching a bug. In the
// simulator these are the stories: its other tests check the simulator itself.
func countingTests(root, dir string) (names []string, err error) {
	pattern := "*_test.go"
	if dir == simulator {
		pattern = "stories*_test.go"
	}
	files, err := filepath.Glob(filepath.Join(root, dir, pattern))
	if err != nil {
		return nil, err
	}

	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		if notCounting.Match(text) {
			continue
		}
		for _, m := range testFunction.FindAllSubmatch(text, -1) {
			names = append(names, string(m[1]))
		}
	}
	return names, nil
}
