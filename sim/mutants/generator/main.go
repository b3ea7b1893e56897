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
//	report.go      lists the survivors, and counts the others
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

// options has the flags of the command.
type options struct {
	// Which bugs are drawn.
	count     int
	seed      uint64
	fresh     bool
	files     *regexp.Regexp
	decisions bool
	only      string

	// How they are searched for.
	packages []string
	seedCPU  time.Duration
	limit    time.Duration
	jobs     int
	dir      string
	within   time.Duration
}

func parseOptions(args []string) (*options, error) {
	opts := &options{}
	flags := flag.NewFlagSet("scripts/mutants --generated N", flag.ContinueOnError)
	flags.IntVar(&opts.count, "n", 100, "how many bugs")
	flags.Uint64Var(&opts.seed, "seed", 1, "draws the bugs")
	flags.BoolVar(&opts.fresh, "fresh", false, "draw from the held-out changes; use this only to measure the score")
	in := flags.String("in", "", "draw only from files whose path matches `REGEXP`")
	flags.BoolVar(&opts.decisions, "decisions", false, "leave out changes to the validation of specs and to messages")
	by := flags.String("by", "", "use only the tests of these `PACKAGES`, separated by commas; sim has the stories and seeds (default all)")
	flags.DurationVar(&opts.seedCPU, "seeds", time.Minute, "the CPU time of all seeds that are used")
	flags.StringVar(&opts.only, "only", "", "take the bugs of `FILE` instead, which a run has printed")
	flags.DurationVar(&opts.limit, "limit", time.Minute, "the CPU time for each bug")
	flags.IntVar(&opts.jobs, "jobs", runtime.GOMAXPROCS(0), "bugs at a time")
	flags.StringVar(&opts.dir, "dir", "", "keep programs and results in this directory; a later run with it continues, also with a higher limit")
	flags.DurationVar(&opts.within, "within", 0, "start with no further bug after this time (default: no limit)")
	if err := flags.Parse(args); err != nil {
		return nil, err
	}

	files, err := regexp.Compile(*in)
	if err != nil {
		return nil, fmt.Errorf("-in: %w", err)
	}
	opts.files = files

	opts.packages = append(slices.Clone(pure), simulator)
	if *by != "" {
		opts.packages = strings.Split(*by, ",")
	}
	return opts, nil
}

// draw returns the changes of a tree that the options select.
func (o *options) draw(t *tree) ([]*change, error) {
	if o.decisions {
		t.changes = slices.DeleteFunc(t.changes, (*change).affectsWording)
	}
	if o.only == "" {
		return t.drawChanges(o.count, shuffleChanges(t.changes, o.seed, o.fresh, o.files))
	}

	records, err := readRecords(o.only)
	if err != nil {
		return nil, err
	}
	return t.lookupChanges(records)
}

func runCommand(args []string) error {
	opts, err := parseOptions(args)
	if err != nil {
		return err
	}
	if opts.dir == "" {
		opts.dir, err = os.MkdirTemp("", "blixard-generated-")
		if err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(opts.dir) }() // a leftover does no harm
	}
	return searchAndReport(opts)
}

func searchAndReport(opts *options) error {
	start := time.Now()
	root, err := filepath.Abs(".")
	if err != nil {
		return err
	}
	dir, err := filepath.Abs(opts.dir)
	if err != nil {
		return err
	}

	equivalent, err := readRecords("sim/mutants/generator/equivalent.txt")
	if err != nil {
		return err
	}
	reasons := map[string]string{}
	for _, r := range equivalent {
		reasons[r.key] = r.reason
	}

	s := &search{root: root, dir: dir, limit: opts.limit}
	if err := s.prepareSample(opts.packages, opts.seedCPU, opts.draw); err != nil {
		return err
	}
	found, err := readFindings(dir)
	if err != nil {
		return err
	}

	isWanted := func(b bug) bool {
		hasTime := opts.within == 0 || time.Since(start) < opts.within
		return hasTime && reasons[b.Key] == ""
	}
	err = s.findAll(opts.jobs, found, isWanted)
	writeReport(os.Stdout, s.Bugs, found, reasons) // also what was found before an error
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
		s.Bugs = append(s.Bugs, bug{
			Key:  c.stableKey(),
			Kind: c.kind,
			Dir:  c.source.dir,
			File: filepath.Base(c.source.path),
			Line: c.firstLine(),
		})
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
		isHeldOut := hashText(key)%4 == 0
		file := c.source.dir + "/" + filepath.Base(c.source.path)
		if isHeldOut == heldOut && files.MatchString(file) {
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
		spare := n/10 + 5
		tried := min(n-len(list)+spare, len(order))
		compiling, err := t.filterCompiling(order[:tried])
		if err != nil {
			return nil, err
		}
		list = append(list, compiling...)
		order = order[tried:]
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

	decoder := json.NewDecoder(file)
	for {
		var next finding
		err := decoder.Decode(&next)
		if errors.Is(err, io.EOF) {
			return found, nil
		}
		if err != nil {
			return nil, err
		}
		found[next.Key] = next
	}
}

// findAll looks for those bugs that weren't caught yet and have CPU time left, some at a
// time, as long as wanted returns true. It adds the results to found, and to the file that readFindings reads.
func (s *search) findAll(jobs int, found map[string]finding, wanted func(bug) bool) error {
	file, err := os.OpenFile(filepath.Join(s.dir, "findings.json"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}

	var mu sync.Mutex // guards found, file and failures
	var failures []error
	searchOne := func(number int, b bug, earlier finding) {
		result, err := s.findBug(number, earlier)
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			failures = append(failures, err)
			return
		}

		found[result.Key] = result
		if err := json.NewEncoder(file).Encode(result); err != nil {
			failures = append(failures, err)
		}
		fmt.Fprintf(os.Stderr, "%d/%d %s %s: %s\n", len(found), len(s.Bugs), b.Kind, b.sourcePosition(), cmp.Or(result.By, "SURVIVES"))
	}

	var searches sync.WaitGroup
	slots := make(chan struct{}, jobs)
	for i, b := range s.Bugs {
		mu.Lock()
		earlier := found[b.Key]
		hasFailed := len(failures) > 0
		mu.Unlock()
		if earlier.By != "" || hasFailed {
			continue
		}

		// wanted depends on the time, so it is asked after the wait for a slot.
		slots <- struct{}{}
		if !wanted(b) {
			<-slots
			continue
		}
		searches.Go(func() {
			defer func() { <-slots }()
			searchOne(i+1, b, earlier)
		})
	}
	searches.Wait()

	failures = append(failures, file.Close())
	return errors.Join(failures...)
}
