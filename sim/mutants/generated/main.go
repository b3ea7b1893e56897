// Command generated makes random small changes to the pure packages, and reports which of
// them no test and no seed of the simulator finds. scripts/mutants --generated starts it.
//
// # The model
//
//	change.go      finds all changes that can be made: conditions, statements, bounds,
//	               fields and swapped values
//	program.go     draws some, and builds them into a few programs. A changed function is
//	               there once more for each change; an environment variable selects one
//	search.go      runs the unit tests and then the simulator's seeds with each change,
//	               within a limit of CPU time, memory and waiting
//	equivalent.txt has the changes that no public call can tell, each with the reason
//
// Tests that compare with recorded output are skipped: rewriting the record is routine, so
// they don't say that a change is wrong.
package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/sim"
)

func main() {
	if err := runCommand(os.Args[1:]); err != nil {
		if !errors.Is(err, flag.ErrHelp) {
			fmt.Fprintln(os.Stderr, "generated:", err)
		}
		os.Exit(1)
	}
}

func runCommand(args []string) error {
	f := flag.NewFlagSet("scripts/mutants --generated N", flag.ContinueOnError)
	n := f.Int("n", 100, "how many bugs")
	seed := f.Uint64("seed", 1, "draws the bugs")
	only := f.String("only", "", "take the bugs of `FILE` instead, which a run has printed")
	limit := f.Duration("limit", time.Minute, "the CPU time for each bug")
	jobs := f.Int("jobs", runtime.GOMAXPROCS(0), "bugs at a time")
	dir := f.String("dir", "", "keep programs and results in this directory; a later run with it continues, also with a higher limit")
	within := f.Duration("within", 0, "start with no further bug after this time (default: no limit)")
	if err := f.Parse(args); err != nil {
		return err
	}
	start := time.Now()
	if *dir == "" {
		d, err := os.MkdirTemp("", "blixard-generated-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(d)
		*dir = d
	}
	root, err := filepath.Abs(".")
	if err != nil {
		return err
	}
	if *dir, err = filepath.Abs(*dir); err != nil {
		return err
	}
	equivalent, err := readRecords("sim/mutants/generated/equivalent.txt")
	if err != nil {
		return err
	}
	s := &search{root: root, dir: *dir, limit: *limit}
	err = s.prepareSample(func(t *tree) ([]*change, error) {
		if *only == "" {
			return t.drawChanges(*n, *seed)
		}
		records, err := readRecords(*only)
		if err != nil {
			return nil, err
		}
		return t.lookupChanges(records)
	})
	if err != nil {
		return err
	}
	found, err := readFindings(*dir)
	if err != nil {
		return err
	}
	reasons := map[string]string{}
	for _, r := range equivalent {
		reasons[r.key] = r.reason
	}
	err = s.findAll(*jobs, found, func(b bug) bool {
		return reasons[b.Key] == "" && (*within == 0 || time.Since(start) < *within)
	})
	writeReport(os.Stdout, s.Bugs, found, reasons)
	return err
}

// prepareSample draws bugs, builds them, and checks that nothing fails without one; or reads what
// an earlier run in this directory has prepared.
func (s *search) prepareSample(draw func(*tree) ([]*change, error)) error {
	path := filepath.Join(s.dir, "sample.json")
	if b, err := os.ReadFile(path); err == nil {
		return json.Unmarshal(b, &s.sample)
	}
	t, err := readTree(s.root)
	if err != nil {
		return err
	}
	list, err := draw(t)
	if err != nil {
		return err
	}
	for _, c := range list {
		of := c.source
		s.Bugs = append(s.Bugs, bug{Key: c.stableKey(), Kind: c.kind, Dir: of.dir, File: filepath.Base(of.path), Line: c.firstLine(), Tests: t.tests[of.dir]})
	}
	if err := t.buildPrograms(s.dir, list); err != nil {
		return err
	}
	if s.Flags, err = testFlags(s.root); err != nil {
		return err
	}
	for _, dir := range pure {
		for {
			by, _, err := s.runTests(dir, nil, s.limit)
			if err != nil {
				return err
			}
			if by == "" {
				break
			}
			fmt.Fprintf(os.Stderr, "without a bug, a test fails, and is skipped: %s\n", by)
			_, name, _ := strings.Cut(by, ": ")
			if !strings.HasPrefix(name, "Test") {
				return fmt.Errorf("without a bug, the tests of %s", by)
			}
			skip := &s.Flags[dir][len(s.Flags[dir])-1]
			*skip = strings.TrimSuffix(*skip, ")$") + "|" + name + ")$"
		}
	}
	s.Clean = map[uint64]uint64{}
	by, _, err := s.runSeeds(nil, 1, s.limit, func(r sim.Result) { s.Clean[r.Seed] = r.Hash })
	if err != nil {
		return err
	}
	if by != "" {
		return fmt.Errorf("without a bug, seed %d breaks a promise: %s", len(s.Clean), by)
	}
	b, err := json.Marshal(s.sample)
	if err != nil {
		return err
	}
	return os.WriteFile(path, b, 0o644)
}

// drawChanges returns n random changes that compile, balanced across the kinds.
func (t *tree) drawChanges(n int, seed uint64) ([]*change, error) {
	r := rand.New(rand.NewPCG(seed, 0))
	byKind := map[string][]*change{}
	for _, c := range t.changes {
		byKind[c.kind] = append(byKind[c.kind], c)
	}
	var order []*change
	for _, kind := range kinds {
		l := byKind[kind]
		r.Shuffle(len(l), func(i, j int) { l[i], l[j] = l[j], l[i] })
	}
	for i := 0; len(order) < len(t.changes); i++ {
		for _, kind := range kinds {
			if i < len(byKind[kind]) {
				order = append(order, byKind[kind][i])
			}
		}
	}
	var list []*change
	for len(list) < n && len(order) > 0 {
		k := min(n-len(list), len(order))
		ok, err := t.filterCompiling(order[:k])
		if err != nil {
			return nil, err
		}
		list, order = append(list, ok...), order[k:]
	}
	return list, nil
}

func readFindings(dir string) (map[string]finding, error) {
	found := map[string]finding{}
	file, err := os.Open(filepath.Join(dir, "findings.json"))
	if errors.Is(err, os.ErrNotExist) {
		return found, nil
	}
	if err != nil {
		return nil, err
	}
	defer file.Close()
	for in := json.NewDecoder(file); ; {
		var f finding
		if err := in.Decode(&f); errors.Is(err, io.EOF) {
			return found, nil
		} else if err != nil {
			return nil, err
		}
		found[f.Key] = f
	}
}

// findAll looks for those bugs that weren't caught yet and have CPU time left, some at a
// time, as long as wanted returns true.
func (s *search) findAll(jobs int, found map[string]finding, wanted func(bug) bool) error {
	file, err := os.OpenFile(filepath.Join(s.dir, "findings.json"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()
	var mu sync.Mutex
	var all sync.WaitGroup
	turn := make(chan struct{}, jobs)
	var failed error
	for i, b := range s.Bugs {
		mu.Lock()
		earlier, done := found[b.Key]
		done = done && (earlier.By != "" || earlier.CPU+time.Second > s.limit)
		stop := failed != nil
		mu.Unlock()
		if done || stop {
			continue
		}
		turn <- struct{}{}
		if !wanted(b) {
			<-turn
			continue
		}
		all.Go(func() {
			defer func() { <-turn }()
			f, err := s.findBug(i+1, earlier)
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				found[f.Key] = f
				err = json.NewEncoder(file).Encode(f)
				fmt.Fprintf(os.Stderr, "%d/%d %s %s: %s\n", len(found), len(s.Bugs), b.Kind, b.sourcePosition(), cmp.Or(f.By, "SURVIVES"))
			}
			failed = errors.Join(failed, err)
		})
	}
	all.Wait()
	return failed
}

// writeReport lists the bugs that survived, and counts the others. The list has the form of
// equivalent.txt.
func writeReport(out io.Writer, list []bug, found map[string]finding, reasons map[string]string) {
	type count struct{ bugs, tests, simulator, equivalent, survived int }
	counts := map[string]*count{}
	var total count
	list = slices.Clone(list)
	slices.SortFunc(list, func(a, b bug) int {
		return cmp.Or(cmp.Compare(a.Dir, b.Dir), cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line))
	})
	for _, b := range list {
		f, done := found[b.Key]
		if reasons[b.Key] == "" && !done {
			continue
		}
		for _, of := range []string{b.Kind, b.Dir} {
			if counts[of] == nil {
				counts[of] = &count{}
			}
		}
		for _, n := range []*count{&total, counts[b.Kind], counts[b.Dir]} {
			n.bugs++
			switch {
			case reasons[b.Key] != "":
				n.equivalent++
			case f.By == "":
				n.survived++
			case f.Simulated:
				n.simulator++
			default:
				n.tests++
			}
		}
		if f.By != "" || reasons[b.Key] != "" {
			continue
		}
		how := fmt.Sprintf("%d of %d seeds run differently", f.Differs, f.Seeds)
		if !f.Reached {
			how = "never runs"
		}
		name, diff, _ := strings.Cut(b.Key, "\n")
		fmt.Fprintf(out, "%s %s (%s)\n%s\n", name, b.sourcePosition(), how, diff)
	}
	fmt.Fprintf(out, "%-16s %5s %6s %10s %11s %9s %6s\n", "", "BUGS", "TESTS", "SIMULATOR", "EQUIVALENT", "SURVIVE", "SCORE")
	line := func(name string, n *count) {
		score := "-"
		if n.bugs > n.equivalent {
			score = fmt.Sprintf("%.0f%%", 100*float64(n.tests+n.simulator)/float64(n.bugs-n.equivalent))
		}
		fmt.Fprintf(out, "%-16s %5d %6d %10d %11d %9d %6s\n", name, n.bugs, n.tests, n.simulator, n.equivalent, n.survived, score)
	}
	for _, of := range slices.Concat(kinds, pure) {
		if counts[of] != nil {
			line(of, counts[of])
		}
	}
	line("all", &total)
	if rest := len(list) - total.bugs; rest > 0 {
		fmt.Fprintf(out, "%d more were not looked for yet\n", rest)
	}
}

// sourcePosition returns the position of a bug: core/cluster/drain.go:12.
func (b bug) sourcePosition() string { return fmt.Sprintf("%s/%s:%d", b.Dir, b.File, b.Line) }
