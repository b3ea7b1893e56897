package sim_test

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/report"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/testtier"
)

var (
	oneSeed = flag.Uint64("seed", 0, "run this seed only, and with -v print its trace hash")
	seeds   = flag.Uint64("seeds", testtier.Count(24, 60), "how many seeds TestSeeds runs")
	first   = flag.Uint64("first", 1, "first seed")
	profile = flag.String("profile", "",
		"the kind of world, such as copies, or one with some faults only, as base:Isolate,Drop; empty: as in a soak")
	until   = flag.String("until", "", "stop a seed after so many events (1234) or at a simulated time (12.5s), without the final checks")
	events  = flag.Bool("events", false, "print each event")
	planted = flag.String("mutant", "", "plant a bug for FuzzChoices, with -tags mutants")
	varied  world.Variation
)

// TestMain collects garbage as blixard-sim does. With -seed, it runs only TestSeeds.
func TestMain(m *testing.M) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400)
	}
	flag.Var(&varied, "varied", "simulated times from which the seed makes other choices")
	flag.Parse()
	if run := flag.Lookup("test.run").Value; *oneSeed != 0 && run.String() == "" {
		if err := run.Set("^TestSeeds$"); err != nil {
			panic(err)
		}
	}
	os.Exit(m.Run())
}

func configOf(t *testing.T, profile string, seed uint64) sim.Config {
	t.Helper()
	cfg, err := sim.Profile(profile, seed)
	if err == nil && *until != "" {
		cfg.UntilEvent, err = strconv.ParseUint(*until, 10, 64)
		if err != nil {
			cfg.Until, err = time.ParseDuration(*until)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	if *events {
		cfg.Log = os.Stdout
	}
	cfg.Varied = varied
	return cfg
}

func runSeed(t *testing.T, profile string, seed uint64) sim.Result {
	t.Helper()
	run := sim.Run
	if *oneSeed == 0 && seed%20 == 4 { // one seed in twenty, also among the few of scripts/test
		run = sim.RunTwice
	}
	r := run(configOf(t, profile, seed))
	if r.Failure != nil {
		reportFailure(t, configOf(t, profile, seed), r)
	}
	return r
}

// reportFailure fails the test with a report, and writes the run's HTML page.
func reportFailure(t *testing.T, cfg sim.Config, r sim.Result) {
	t.Helper()
	var b strings.Builder
	report.WriteFailureWithHistory(r, cfg, &b, gitCommit())
	cfg.Log = nil
	timeline := report.Record(cfg)
	timeline.Commit = gitCommit()
	name := filepath.Join(os.TempDir(), fmt.Sprintf("blixard-sim-%d.html", r.Seed))
	page, err := os.Create(name)
	if err == nil {
		err = errors.Join(timeline.WritePage(page), page.Close())
	}
	t.Errorf("%sshown: %s (%v)", b.String(), name, cmp.Or(err, errors.New("open it in a browser")))
}

// gitCommit returns the tested commit, with a star if files have changed since.
func gitCommit() string {
	out, err := exec.Command("git", "describe", "--always", "--abbrev=12", "--dirty=*", "--exclude=*").Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}

// TestSeeds runs the first seeds of a soak.
func TestSeeds(t *testing.T) {
	if *oneSeed != 0 {
		r := runSeed(t, *profile, *oneSeed)
		t.Logf("trace hash: %016x", r.Hash)
		if testing.Verbose() { // otherwise only a failure would print the counters
			t.Logf("%v simulated, %d events, faults %v, checks %v", r.Simulated, r.Events, r.Faults, r.Checks)
		}
		return
	}
	n := *seeds
	if testing.Short() {
		n = min(n, 3)
	}
	for seed := *first; seed < *first+n; seed++ {
		name := cmp.Or(*profile, sim.DefaultProfile(seed))
		t.Run(fmt.Sprintf("%s/%d", name, seed), func(t *testing.T) {
			start := time.Now()
			r := runSeed(t, name, seed)
			t.Logf("%v simulated in %v, %d events", r.Simulated, time.Since(start).Round(time.Millisecond), r.Events)
		})
	}
}

// TestSameSeedSameHash runs a seed in processes that differ in everything that
// must not matter.
func TestSameSeedSameHash(t *testing.T) {
	var hashes []string
	for _, env := range []string{"GOMAXPROCS=1 GOGC=20", "GOMAXPROCS=4 GOGC=400"} {
		cmd := exec.Command(os.Args[0], "-test.run=^TestSeeds$", "-test.v", "-seed=3")
		cmd.Env = append(os.Environ(), strings.Fields(env)...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", env, err, out)
		}
		_, rest, ok := strings.Cut(string(out), "trace hash: ")
		if !ok || len(rest) < 16 {
			t.Fatalf("%s: no hash in\n%s", env, out)
		}
		hashes = append(hashes, rest[:16])
	}
	if hashes[0] != hashes[1] {
		t.Fatalf("one seed, two worlds: %v", hashes)
	}
}

// The transcripts in testdata are regression tests for fixed failures.
func TestTranscripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("there are no transcripts: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			story, err := sim.ParseTranscript(string(text))
			if err != nil {
				t.Fatal(err)
			}
			if *events {
				story.Config.Log = os.Stdout
			}
			if r := sim.Run(story.Config); r.Failure != nil {
				reportFailure(t, story.Config, r)
			}
		})
	}
}

// seedTapes returns the fuzzer's initial corpus.
func seedTapes() (list [][]byte) {
	for seed := range uint64(12) {
		r := chance.Stream(seed, "tape")
		b := make([]byte, 60*(1+seed%4))
		for i := range b {
			b[i] = byte(r.IntN(256))
		}
		list = append(list, b)
	}
	return list
}

// FuzzChoices checks that no input breaks a promise. A failure is printed as a transcript, for
// blixard-sim run, shrink and show.
//
//	go test ./sim -run=- -fuzz=FuzzChoices -fuzzminimizetime=1x
//
// Without the last flag, Go spends a minute on minimising each new input. blixard-sim shrink does
// that better.
func FuzzChoices(f *testing.F) {
	for _, b := range seedTapes() {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		cfg := sim.FromBytes(b)
		cfg.Mutant = *planted
		r := sim.Run(cfg)
		if r.Failure == nil {
			return
		}
		var text strings.Builder
		report.WriteFailure(r, &text, gitCommit())
		t.Errorf("%s\nas a transcript:\n%s", text.String(), sim.Transcript{Config: cfg, Breaks: r.Failure.Promise})
	})
}

// A tape yields an ordinary transcript, with many different faults.
func TestTapeYieldsValidTranscript(t *testing.T) {
	seen := map[string]bool{}
	for i, b := range seedTapes() {
		cfg := sim.FromBytes(b)
		text := sim.Transcript{Config: cfg}.String()
		back, err := sim.ParseTranscript(text)
		if err != nil {
			t.Fatalf("%v:\n%s", err, text)
		}
		r := sim.Run(cfg)
		again := sim.Run(back.Config)
		if r.Hash != again.Hash {
			t.Errorf("tape %d: its transcript is another world:\n%s", i, text)
		}
		for name := range r.Faults {
			seen[name] = true
		}
		for verb := range r.Checks {
			seen[verb] = true
		}
		if len(cfg.Script) < len(b)/20 {
			t.Errorf("tape %d: only %d steps of %d bytes", i, len(cfg.Script), len(b))
		}
	}
	if len(seen) < 40 {
		t.Errorf("little happens: %v", seen)
	}
	// FromBytes must terminate for inputs of any length.
	for n := range 200 {
		sim.FromBytes(make([]byte, n))
		sim.FromBytes([]byte(strings.Repeat("\xff", n)))
	}
}
