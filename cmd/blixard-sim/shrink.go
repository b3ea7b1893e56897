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
	flags := flag.NewFlagSet("shrink", flag.ContinueOnError)
	which := worldFlags(flags)
	within := flags.Duration("within", time.Minute, "time for each of at most two passes")
	jobs := flags.Int("jobs", runtime.NumCPU(), "processes")
	out := flags.String("o", "", "write the transcript to this file (default: print it)")
	quiet := flags.Bool("q", false, "do not show the progress")
	files, err := parseFlags(flags, args)
	if err != nil {
		return exitError
	}

	transcript, failed, err := recordWorld(which, files)
	if err != nil {
		return reportError(err)
	}
	if failed.Failure == nil {
		fmt.Println("this run does not fail, so it can't be shrunk")
		return exitFailed
	}

	if transcript.Config.HasOnlyTrials() {
		fmt.Println("a run of trials has no transcript, so it can't be shrunk: keep its seed and its profile")
		return exitFailed
	}

	shrinker := &shrinking{jobs: *jobs, quiet: *quiet}
	shrunk, _ := shrinker.shrinkFailure(transcript, failed, *within)
	fmt.Fprintln(os.Stderr, shrinker.summaryText(shrunk))
	if shrinker.timedOut {
		fmt.Fprintln(os.Stderr, "The time is up. Shrink the transcript again, or raise -within, to reduce it further.")
	}

	if *out == "" {
		fmt.Print(shrunk)
		return exitOK
	}
	if err := os.WriteFile(*out, []byte(shrunk.String()), 0o644); err != nil {
		return reportError(fmt.Errorf("save the transcript: %w", err))
	}
	return exitOK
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
	cpuLimit      time.Duration // for all candidates together; 0 means no limit
	cpuUsed       time.Duration
	initialFaults int
	tried         int
	timedOut      bool // the last pass has used all its time
	start         time.Time
	shown         time.Time
}

// The wall time for one candidate, and for the check of the result with the full limit.
const (
	candidateTimeout = 20 * time.Second
	verifyTimeout    = 5 * time.Minute
)

// quickSettleTime limits how long a healed candidate may take to come to rest. Most need less than a
// minute, and the full limit would make stuck ones ten times as slow.
const quickSettleTime = 3 * time.Minute

// shrinkFailure runs shrink.Reduce with quickSettleTime, and verifies the result with the full limit.
// If the failure does not recur, it shrinks again with the full limit. Each pass takes at most
// within.
func (s *shrinking) shrinkFailure(t sim.Transcript, failed sim.Result, within time.Duration) (sim.Transcript, sim.Result) {
	s.initialFaults = t.Faults()
	s.start = time.Now()
	small, result := s.runPass(t, failed, within, quickSettleTime)

	ctx, cancel := context.WithTimeout(context.Background(), verifyTimeout)
	defer cancel()
	verified, _, err := runTranscript(ctx, small)
	if err == nil && shrink.SameFailure(verified.Failure, failed.Failure) {
		return small, result
	}

	const fullSettleTime = 0 // the default of sim.Config.ConvergenceTimeout
	return s.runPass(t, failed, within, fullSettleTime)
}

func (s *shrinking) runPass(t sim.Transcript, failed sim.Result, within, convergenceTimeout time.Duration) (sim.Transcript, sim.Result) {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()

	try := func(candidates []sim.Transcript) (int, sim.Result) {
		return s.findFailing(ctx, candidates, failed.Failure)
	}
	small, result := shrink.Reduce(ctx, t, failed, s.jobs, convergenceTimeout, try)
	s.timedOut = ctx.Err() != nil
	return small, result
}

// findFailing runs the candidates, s.jobs at a time, until one fails like want. It returns the index of that one, or -1.
func (s *shrinking) findFailing(ctx context.Context, candidates []sim.Transcript, want *world.Failure) (int, sim.Result) {
	for first := 0; first < len(candidates); first += s.jobs {
		isOutOfCPU := s.cpuLimit != 0 && s.cpuUsed >= s.cpuLimit
		if ctx.Err() != nil || isOutOfCPU {
			break
		}

		group := candidates[first:min(first+s.jobs, len(candidates))]
		s.tried += len(group)
		if i, result := s.raceCandidates(ctx, group, want); i >= 0 {
			s.printProgress(group[i])
			return first + i, result
		}
	}
	return -1, sim.Result{}
}

// raceCandidates runs candidates in parallel, and returns the index of the first that fails like
// want, or -1.
func (s *shrinking) raceCandidates(ctx context.Context, candidates []sim.Transcript, want *world.Failure) (int, sim.Result) {
	ctx, cancel := context.WithTimeout(ctx, candidateTimeout)
	defer cancel()

	type outcome struct {
		index  int
		result sim.Result
		cpu    time.Duration
	}
	outcomes := make(chan outcome, len(candidates))
	for i, candidate := range candidates {
		go func() {
			result, cpu, err := runTranscript(ctx, candidate)
			if err != nil {
				result.Failure = nil
			}
			outcomes <- outcome{i, result, cpu}
		}()
	}

	// The winner cancels the others, whose CPU time still counts.
	winner := outcome{index: -1}
	for range candidates {
		ended := <-outcomes
		s.cpuUsed += ended.cpu
		if winner.index < 0 && shrink.SameFailure(ended.result.Failure, want) {
			winner = ended
			cancel()
		}
	}
	return winner.index, winner.result
}

// runTranscript runs a transcript in a child process, and also returns the CPU time used.
func runTranscript(ctx context.Context, t sim.Transcript) (result sim.Result, cpu time.Duration, err error) {
	self, err := os.Executable()
	if err != nil {
		return sim.Result{}, 0, err
	}

	args := []string{"run", "-json", "-convergence-timeout=" + t.Config.ConvergenceTimeout.String()}
	if t.Config.Until > 0 {
		args = append(args, "-until="+t.Config.Until.String())
	}
	var out bytes.Buffer
	cmd := exec.CommandContext(ctx, self, append(args, "-")...)
	cmd.Stdin = strings.NewReader(t.String())
	cmd.Stdout = &out

	err = cmd.Run()
	if state := cmd.ProcessState; state != nil {
		cpu = state.UserTime() + state.SystemTime()
	}
	if err != nil {
		return sim.Result{}, cpu, err
	}
	err = json.Unmarshal(out.Bytes(), &result)
	return result, cpu, err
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
