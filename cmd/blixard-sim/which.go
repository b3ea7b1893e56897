package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/mutants"
	"github.com/blixard/blixard/sim/world"
)

// worldSelector holds the flags that select a world.
type worldSelector struct {
	seed    uint64
	profile string
	mutant  string
	until   string
	varied  world.Variation
}

func worldFlags(f *flag.FlagSet) *worldSelector {
	w := &worldSelector{}
	f.Uint64Var(&w.seed, "seed", 1, "seed")
	f.StringVar(&w.profile, "profile", "",
		"kind of world: "+strings.Join(sim.ProfileNames(), ", ")+"; base:Isolate,Drop has only these faults (default: by the seed)")
	f.Var(&w.varied, "varied", "simulated `times` from which the seed makes other choices")
	f.StringVar(&w.mutant, "mutant", "", "name of a planted bug to activate")
	f.StringVar(&w.until, "until", "", "stop after this number of events (1234) or at this simulated time (12.5s), without the final checks")
	return w
}

// toFlags returns the flags that select the same world in a child process.
func (w worldSelector) toFlags() []string {
	return []string{"-seed=" + fmt.Sprint(w.seed), "-profile=" + w.profile, "-mutant=" + w.mutant, "-until=" + w.until, "-varied=" + w.varied.String()}
}

// loadConfig returns the configuration of the transcript in files, or else that of the seed, limited by -until.
func (w worldSelector) loadConfig(files []string) (sim.Config, error) {
	cfg, err := w.wholeConfig(files)
	if err != nil || w.until == "" {
		return cfg, err
	}

	// The limit is a number of events, or else a time.
	cfg.UntilEvent, err = strconv.ParseUint(w.until, 10, 64)
	if err == nil {
		return cfg, nil
	}
	cfg.Until, err = time.ParseDuration(w.until)
	if err != nil {
		return cfg, fmt.Errorf("-until needs a number of events or a time: %w", err)
	}
	return cfg, nil
}

// wholeConfig is loadConfig without the limit.
func (w worldSelector) wholeConfig(files []string) (sim.Config, error) {
	switch len(files) {
	case 0:
		cfg, err := w.seedConfig()
		cfg.Varied = w.varied
		return cfg, err
	case 1:
		transcript, err := readTranscript(files[0])
		return transcript.Config, err
	}
	return sim.Config{}, fmt.Errorf("%d worlds are given: use flags or the file of one transcript", len(files))
}

// seedConfig returns the configuration for a seed, with its profile and planted bug.
func (w worldSelector) seedConfig() (sim.Config, error) {
	cfg, err := sim.Profile(w.profile, w.seed)
	if err != nil || w.mutant == "" {
		return cfg, err
	}

	bug, ok := mutants.Lookup(w.mutant)
	if !ok {
		return cfg, fmt.Errorf("unknown planted bug %q: sim/mutants/table_*.go have the names", w.mutant)
	}
	if w.profile == "" { // use the world in which the search looks for the bug
		const planted = true
		return bug.World(w.seed, planted), nil
	}
	cfg.Mutant = w.mutant
	return cfg, nil
}

// readTranscript reads a file; - is the standard input.
func readTranscript(path string) (sim.Transcript, error) {
	content, err := readFileOrStdin(path)
	if err != nil {
		return sim.Transcript{}, fmt.Errorf("read the transcript: %w", err)
	}
	t, err := sim.ParseTranscript(string(content))
	if err != nil {
		return t, fmt.Errorf("%s: %w", path, err)
	}
	return t, nil
}

func readFileOrStdin(path string) ([]byte, error) {
	if path == "-" {
		return io.ReadAll(os.Stdin)
	}
	return os.ReadFile(path)
}
