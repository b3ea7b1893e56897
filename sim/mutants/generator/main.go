// Command generator makes random small changes to the pure packages, and reports which of
// them no test and no seed of the simulator finds. scripts/mutants --generated starts it.
//
// # The model
//
//	change.go      finds all changes that can be made: conditions, statements, bounds,
//	               fields and swapped values
//	program.go     draws some, and builds them into a few programs. A changed function is
//	               there once more for each change; an environment variable selects one
//	search.go      records which tests, stories and seeds run each changed statement, and
//	               runs those with the change, the cheapest first
//	limit.go       ends a process that loops, waits or uses up the memory
//	equivalent.txt has the changes that no public call can tell, each with the reason
//
// Tests that compare with recorded output are skipped: rewriting the record is routine, so
// they don't say that a change is wrong.
//
// A quarter of all changes is held out, by the hash of their text. Only -fresh draws them, so a
// fresh sample has no change for which a test was written.
package main

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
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
	fresh := f.Bool("fresh", false, "draw from the held-out changes; use this only to measure the score")
	in := f.String("in", "", "draw only from files whose path matches `REGEXP`")
	decisions := f.Bool("decisions", false, "leave out changes to the validation of specs and to messages")
	by := f.String("by", "", "use only the tests of these `PACKAGES`, separated by commas; sim has the stories and seeds (default all)")
	seedCPU := f.Duration("seeds", time.Minute, "the CPU time of all seeds that are used")
	only := f.String("only", "", "take the bugs of `FILE` instead, which a run has printed")
	limit := f.Duration("limit", time.Minute, "the CPU time for each bug")
	jobs := f.Int("jobs", runtime.GOMAXPROCS(0), "bugs at a time")
	dir := f.String("dir", "", "keep programs and results in this directory; a later run with it continues, also with a higher limit")
	within := f.Duration("within", 0, "start with no further bug after this time (default: no limit)")
	if err := f.Parse(args); err != nil {
		return err
	}
	files, err := regexp.Compile(*in)
	if err != nil {
		return fmt.Errorf("-in: %w", err)
	}
	packages := append(slices.Clone(pure), simulator)
	if *by != "" {
		packages = strings.Split(*by, ",")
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
	*dir, err = filepath.Abs(*dir)
	if err != nil {
		return err
	}
	equivalent, err := readRecords("sim/mutants/generator/equivalent.txt")
	if err != nil {
		return err
	}
	s := &search{root: root, dir: *dir, limit: *limit}
	err = s.prepareSample(packages, *seedCPU, func(t *tree) ([]*change, error) {
		if *decisions {
			t.changes = slices.DeleteFunc(t.changes, (*change).affectsWording)
		}
		if *only == "" {
			return t.drawChanges(*n, shuffleChanges(t.changes, *seed, *fresh, files))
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
func (s *search) prepareSample(packages []string, seedCPU time.Duration, draw func(*tree) ([]*change, error)) error {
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
		s.Bugs = append(s.Bugs, bug{Key: c.stableKey(), Kind: c.kind, Dir: of.dir, File: filepath.Base(of.path), Line: c.firstLine()})
	}
	if err := t.buildPrograms(s.dir, list, packages); err != nil {
		return err
	}
	if err := s.recordTrials(packages, seedCPU); err != nil {
		return err
	}
	b, err := json.Marshal(s.sample)
	if err != nil {
		return err
	}
	return os.WriteFile(path, b, 0o644)
}

// shuffleChanges returns the held-out changes in the files, or the others. The kinds take turns.
// The order comes from hashes, so a seed draws mostly the same changes after the code has changed.
func shuffleChanges(all []*change, seed uint64, heldOut bool, files *regexp.Regexp) (order []*change) {
	byKind := map[string][]*change{}
	rank := map[*change]uint64{}
	for _, c := range all {
		key := c.stableKey()
		if (hashText(key)%4 == 0) == heldOut && files.MatchString(c.source.dir+"/"+filepath.Base(c.source.path)) {
			byKind[c.kind] = append(byKind[c.kind], c)
			rank[c] = hashText(fmt.Sprint(seed, key))
		}
	}
	for _, list := range byKind {
		slices.SortFunc(list, func(a, b *change) int { return cmp.Compare(rank[a], rank[b]) })
	}
	for i := 0; len(order) < len(rank); i++ {
		for _, kind := range kinds {
			if i < len(byKind[kind]) {
				order = append(order, byKind[kind][i])
			}
		}
	}
	return order
}

func hashText(text string) uint64 {
	sum := sha256.Sum256([]byte(text))
	return binary.BigEndian.Uint64(sum[:])
}

// drawChanges returns the first n changes of order that compile.
func (t *tree) drawChanges(n int, order []*change) (list []*change, err error) {
	for len(list) < n && len(order) > 0 {
		// Some spare changes save a second round of the compiler.
		k := min(n-len(list)+n/10+5, len(order))
		ok, err := t.filterCompiling(order[:k])
		if err != nil {
			return nil, err
		}
		list = append(list, ok...)
		order = order[k:]
	}
	return list[:min(n, len(list))], nil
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
		earlier := found[b.Key]
		stop := failed != nil
		mu.Unlock()
		if earlier.By != "" || stop {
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
	var slowest time.Duration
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
		if f.By != "" {
			slowest = max(slowest, f.CPU)
		}
		if f.By != "" || reasons[b.Key] != "" {
			continue
		}
		how := "no check has run it"
		switch {
		case f.Seeds > 0:
			how = fmt.Sprintf("%d of %d seeds run differently", f.Differs, f.Seeds)
		case f.Trials > 0:
			how = "tests run it, but no seed"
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
	fmt.Fprintf(out, "the slowest catch took %.1f CPU seconds\n", slowest.Seconds())
	if rest := len(list) - total.bugs; rest > 0 {
		fmt.Fprintf(out, "%d more were not looked for yet\n", rest)
	}
}

// sourcePosition returns the position of a bug: core/cluster/drain.go:12.
func (b bug) sourcePosition() string { return fmt.Sprintf("%s/%s:%d", b.Dir, b.File, b.Line) }
