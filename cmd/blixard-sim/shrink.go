package main

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/shrink"
	"github.com/blixard/blixard/sim/world"
)

func shrinkCommand(args []string) int {
	f := flag.NewFlagSet("shrink", flag.ContinueOnError)
	which := worldFlags(f)
	within := f.Duration("within", time.Minute, "time for each of at most two passes")
	jobs := f.Int("jobs", runtime.NumCPU(), "processes")
	out := f.String("o", "", "write the transcript to this file (default: print it)")
	quiet := f.Bool("q", false, "do not show the progress")
	files, err := parseFlags(f, args)
	if err != nil {
		return 2
	}
	t, failed, err := recordWorld(which, files)
	if err != nil {
		return reportError(err)
	}
	if failed.Failure == nil {
		fmt.Println("this run does not fail, so it can't be shrunk")
		return 1
	}
	s := &shrinking{jobs: *jobs, quiet: *quiet, timeout: 20 * time.Second}
	t, failed = s.shrinkFailure(t, failed, *within)
	fmt.Fprintln(os.Stderr, s.summaryText(t))
	if s.timedOut {
		fmt.Fprintln(os.Stderr, "The time is up. Shrink the transcript again, or raise -within, to reduce it further.")
	}
	if *out == "" {
		fmt.Print(t)
		return 0
	}
	if err := os.WriteFile(*out, []byte(t.String()), 0o644); err != nil {
		return reportError(err)
	}
	return 0
}

// recordWorld runs a world, and returns its transcript and result.
func recordWorld(w *worldSelector, args []string) (sim.Transcript, sim.Result, error) {
	cfg, err := w.loadConfig(args)
	if err != nil {
		return sim.Transcript{}, sim.Result{}, err
	}
	t, r := sim.Record(cfg)
	if r.Failure != nil {
		t.Title = append(t.Title, fmt.Sprintf("seed %d, profile %s, commit %s", r.Seed, r.Profile, gitCommit()))
	}
	return t, r, nil
}

// shrinking runs candidate transcripts in child processes. A World needs a process to itself, and a
// failure may crash it.
type shrinking struct {
	jobs          int
	quiet         bool
	timeout       time.Duration // for one candidate
	cpuLimit      time.Duration // for all candidates together; 0 means no limit
	cpuUsed       time.Duration
	initialFaults int
	tried         int
	timedOut      bool // the last pass has used all its time
	start         time.Time
	shown         time.Time
}

// quickSettleTime limits how long a healed candidate may take to come to rest. Most need less than a
// minute, and the full limit would make stuck ones ten times as slow.
const quickSettleTime = 3 * time.Minute

// shrinkFailure runs shrink.Reduce with quickSettleTime, and verifies the result with the full limit.
// If the failure does not recur, it shrinks again with the full limit. Each pass takes at most
// within.
func (s *shrinking) shrinkFailure(t sim.Transcript, failed sim.Result, within time.Duration) (sim.Transcript, sim.Result) {
	s.initialFaults = t.Faults()
	s.start = time.Now()
	small, r := s.runPass(t, failed, within, quickSettleTime)
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	if full, _, err := runTranscript(ctx, small); err == nil && shrink.SameFailure(full.Failure, failed.Failure) {
		return small, r
	}
	return s.runPass(t, failed, within, 0)
}

func (s *shrinking) runPass(t sim.Transcript, failed sim.Result, within, patience time.Duration) (sim.Transcript, sim.Result) {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	defer func() { s.timedOut = ctx.Err() != nil }()
	return shrink.Reduce(ctx, t, failed, s.jobs, patience, func(list []sim.Transcript) (int, sim.Result) {
		for at := 0; at < len(list) && ctx.Err() == nil && (s.cpuLimit == 0 || s.cpuUsed < s.cpuLimit); at += s.jobs {
			some := list[at:min(at+s.jobs, len(list))]
			s.tried += len(some)
			if i, r := s.raceCandidates(ctx, some, failed.Failure); i >= 0 {
				s.printProgress(some[i])
				return at + i, r
			}
		}
		return -1, sim.Result{}
	})
}

// raceCandidates runs candidates in parallel, and returns the index of the first that fails like
// want, or -1.
func (s *shrinking) raceCandidates(ctx context.Context, list []sim.Transcript, want *world.Failure) (int, sim.Result) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	type end struct {
		i    int
		r    sim.Result
		used time.Duration
	}
	ends := make(chan end, len(list))
	for i, t := range list {
		go func() {
			r, used, err := runTranscript(ctx, t)
			if err != nil {
				r.Failure = nil
			}
			ends <- end{i, r, used}
		}()
	}
	found := -1
	as := sim.Result{}
	for range list {
		e := <-ends
		s.cpuUsed += e.used
		if found < 0 && shrink.SameFailure(e.r.Failure, want) {
			found = e.i
			as = e.r
			cancel()
		}
	}
	return found, as
}

// runTranscript runs a transcript in a child process, and also returns the CPU time used.
func runTranscript(ctx context.Context, t sim.Transcript) (r sim.Result, used time.Duration, err error) {
	self, err := os.Executable()
	if err != nil {
		return r, 0, err
	}
	args := []string{"run", "-json", "-patience=" + t.Config.Patience.String()}
	if t.Config.Until > 0 {
		args = append(args, "-until="+t.Config.Until.String())
	}
	cmd := exec.CommandContext(ctx, self, append(args, "-")...)
	cmd.Stdin = strings.NewReader(t.String())
	var out bytes.Buffer
	cmd.Stdout = &out
	if err = cmd.Run(); err == nil {
		err = json.Unmarshal(out.Bytes(), &r)
	}
	if p := cmd.ProcessState; p != nil {
		used = p.UserTime() + p.SystemTime()
	}
	return r, used, err
}

func (s *shrinking) printProgress(t sim.Transcript) {
	if s.quiet || time.Since(s.shown) < time.Second {
		return
	}
	s.shown = time.Now()
	fmt.Fprintln(os.Stderr, s.summaryText(t))
}

func (s *shrinking) summaryText(t sim.Transcript) string {
	return fmt.Sprintf("%d of %d faults, %d lines, %d servers and %d hosts left; %d tries in %v", t.Faults(), s.initialFaults,
		len(t.Config.Script), t.Config.Servers, t.Config.Hosts, s.tried, time.Since(s.start).Round(time.Second))
}
