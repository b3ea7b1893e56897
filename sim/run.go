package sim

import (
	"cmp"
	"fmt"
	"io"
	"path"
	"runtime"
	"runtime/debug"
	"strings"
	"time"

	"github.com/blixard/blixard/core/text"
)

// Failure is a violated guarantee.
type Failure struct {
	Promise string
	Source  string // the file and line of the check
	Phase   string // of the run: founding, safety or healed
	Text    string
	At      time.Duration
	Event   uint64
	Last    []string
}

// panicked is the promise that a panic breaks.
const panicked = "nothing panics"

// failRun stops the world. Only the first failure counts: what follows may be its
// consequence.
func (w *World) failRun(promise, format string, args ...any) {
	if w.isOver() {
		return
	}
	f := &Failure{Promise: promise, Text: text.Sentence(fmt.Sprintf(format, args...)), Phase: w.phase.String(), At: time.Duration(w.now), Event: w.trace.events}
	if _, file, line, ok := runtime.Caller(1); ok {
		f.Source = fmt.Sprintf("sim/%s:%d", path.Base(file), line)
	}
	for _, l := range w.trace.lastLines(30) {
		f.Last = append(f.Last, l.String())
	}
	w.failure = f
}

// Failure returns the first failure, or nil.
func (w *World) Failure() *Failure { return w.failure }

// Result is the outcome of a run.
type Result struct {
	Seed      uint64         `json:"seed"`
	Profile   string         `json:"profile"`
	Mutant    string         `json:"mutant,omitempty"`
	Hash      uint64         `json:"hash"`
	Events    uint64         `json:"events"`
	Steps     uint64         `json:"steps"`
	Founded   time.Duration  `json:"founded"` // how long it took to found the cluster
	Simulated time.Duration  `json:"simulated"`
	Faults    map[string]int `json:"faults"`
	Judged    map[string]int `json:"judged"`
	Struck    []string       `json:"struck,omitempty"`
	Failure   *Failure       `json:"failure,omitempty"`
	Used      UsedFields     `json:"used,omitempty"`
}

// Run makes a world, runs it through its phases, and judges it.
func Run(cfg Config) Result {
	w := New(cfg)
	defer w.Close()
	w.runPhases()
	return w.Result()
}

func (w *World) runPhases() {
	defer func() {
		if r := recover(); r != nil {
			w.failRun(panicked, "%v\n%s", r, debug.Stack())
		}
	}()
	w.Found()
	if w.isOver() {
		return
	}
	w.createInitialVMs()
	w.phase, w.foundedAt = safety, w.now
	w.traceText(nil, "faults begin")
	for range w.mix.Clients {
		w.newClient(true).scheduleNext()
	}
	w.newWatcher()
	if w.mix.Files > 0 {
		c := w.newClient(true)
		c.volumes = true
		c.scheduleNext()
	}
	if w.mix.Errands {
		w.namedClient(-len(w.machines)-2000, "errands").runErrands()
	}
	if w.mix.Intruders {
		w.startIntruders()
	}
	for range w.mix.Explorers {
		c := w.newClient(true)
		c.explores = true
		c.scheduleNext()
	}
	for range w.mix.Containers {
		c := w.newClient(true)
		c.containers = true
		c.scheduleNext()
	}
	if w.cfg.Script == nil {
		w.scheduleFault()
	}
	for _, s := range w.cfg.Script {
		if _, armed := s.Fault.(Mishap); armed {
			continue
		}
		w.push(event{at: max(w.now, int64(s.At)), kind: evStrike, ref: s.Fault})
	}
	w.runSafetyPhase()
	if w.isOver() {
		return
	}
	if w.mix.Quorum != 0 && w.HealQuorum(w.mix.Quorum) {
		judgeQuorum(w)
	}
	if w.isOver() {
		return
	}
	w.Heal()
	if w.mix.Disaster != 0 {
		w.runDisaster(w.mix.Disaster, true)
		w.uploadArchives()
	}
	w.Rest()
	if w.mix.Drill != "" && !w.isOver() {
		w.runDrill(w.mix.Drill)
	}
}

// runSafetyPhase runs the phase with faults. If a disaster follows, a backup is taken at a random
// time.
func (w *World) runSafetyPhase() {
	if w.mix.Disaster != 0 {
		at := time.Duration(uniformDelay(chance{w.mix.Disaster}.newStream("backup"), 0, w.mix.Safety))
		w.push(event{at: w.now + int64(at), kind: evChore, ref: w.takeBackup})
	}
	w.RunFor(w.mix.Safety)
}

// createInitialVMs creates Mix.VMs VMs before faults begin, with up to 16 extra clients.
func (w *World) createInitialVMs() {
	next, open := 0, 0
	var more func(c *client)
	more = func(c *client) {
		if next == w.mix.VMs {
			return
		}
		name := fmt.Sprintf("vm%d", next)
		next++
		open++
		c.beginOp(&Operation{Verb: Create, Name: name, Spec: drawSpec(c.choice, c.index, name, w.settings.GetLeaseMs(), w.mix)}, func(*Operation) {
			open--
			more(c)
		})
	}
	for i := range min(w.mix.VMs, 16) {
		more(w.namedClient(-len(w.machines)-2-i, fmt.Sprintf("settler%d", i)))
	}
	if !w.RunUntil(10*time.Minute, func() bool { return open == 0 }) && !w.isOver() {
		w.failRun("a cluster fills", "%d of %d VMs are asked for after ten minutes, and %d have not been answered", next, w.mix.VMs, open)
	}
}

// Rest waits for a healed world to converge, and runs the final checks.
func (w *World) Rest() {
	judgeRest(w)
	if w.isOver() {
		return
	}
	w.judges.quiet.awaitQuiet(w)
	for i := range w.mix.Names {
		if !w.isOver() {
			w.Do(&Operation{Verb: Get, Name: fmt.Sprintf("vm%d", i)})
		}
	}
	if !w.isOver() {
		judgeHistories(w)
	}
	if leader := w.Leader(); !w.isOver() && leader != nil {
		judgeAcknowledged(w, leader.daemon.node.View())
		judgeQueries(w, leader.daemon.node.View())
	}
}

// Result returns the outcome so far.
func (w *World) Result() Result {
	r := Result{
		Seed: w.cfg.Seed, Profile: w.cfg.Profile, Mutant: w.cfg.Mutant, Hash: w.trace.hash, Events: w.trace.events, Steps: w.steps,
		Founded: time.Duration(w.foundedAt), Simulated: time.Duration(w.now), Faults: w.counts, Judged: w.judges.checkCounts(), Failure: w.failure, Used: w.used,
	}
	for _, s := range w.struck {
		r.Struck = append(r.Struck, s.String())
	}
	return r
}

// Report writes a failure for people: where it happened, and the command that
// repeats it. commit is of the code that ran.
func (r Result) Report(out io.Writer, commit string) {
	f := r.Failure
	if f == nil {
		return
	}
	if commit == "" {
		commit = "unknown"
	}
	list := func(title string, lines []string) {
		fmt.Fprintf(out, "%s:\n  %s\n\n", title, strings.Join(lines, "\n  "))
	}
	fmt.Fprintf(out, "BROKEN: %s\n\n%s\n\n", f.Promise, f.Text)
	if f.Source != "" {
		fmt.Fprintf(out, "the check is at %s\n\n", f.Source)
	}
	faults := r.Struck[max(0, len(r.Struck)-30):]
	list(fmt.Sprintf("the last %d of %d faults, without lost messages and other mishaps", len(faults), len(r.Struck)), faults)
	list(fmt.Sprintf("the last %d inputs", len(f.Last)), f.Last)
	fmt.Fprintf(out, "seed %d, profile %s, commit %s, at %v, event %d, trace hash %016x\n", r.Seed, cmp.Or(r.Profile, "none"), commit, f.At, f.Event, r.Hash)
	if again := r.Command(); again != "" {
		fmt.Fprintf(out, "again: %s\n", again)
	}
}

// Command returns the shell command that repeats the run.
func (r Result) Command() string {
	profile := ""
	if r.Profile == "" {
		return "" // a seed alone doesn't repeat a story or transcript
	}
	if r.Profile != standardProfile {
		profile = " -profile=" + r.Profile
	}
	if r.Mutant != "" {
		return fmt.Sprintf("go run ./cmd/blixard-sim run -seed=%d%s -mutant=%s", r.Seed, profile, r.Mutant)
	}
	return fmt.Sprintf("go test ./sim -run TestSeeds -seed=%d%s -v", r.Seed, profile)
}
