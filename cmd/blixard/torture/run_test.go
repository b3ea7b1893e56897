package torture_test

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/torture"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/testtier"
)

// Package torture_test is the part of scripts/torture that runs real programs. Package torture explains the model.
//
//	run_test.go         the course of a run
//	machines_test.go    the machines, their processes, and the commands of an operator
//	subjects_test.go    the table of what runs in the cluster; subject_* has each with its clients
//	faults_test.go      the table of faults; faults_* has each group
//	upgrade_test.go     the upgrade from the previous release, and the way back
//	witness_test.go     reads the CPU time of hypervisors
//	recovery_test.go    waits for health, and lists what is left over

// The flags of scripts/torture.
var (
	tortureMinutes = flag.Float64("minutes", 2, "how long faults begin")
	tortureSeed    = flag.Uint64("seed", 0, "fixes the schedule (default: a new one)")
	tortureNodes   = flag.Int("nodes", 0, "the number of machines (default: 3 to 5, by the seed)")
	tortureKinds   = flag.String("faults", "", "only these kinds, separated by commas")
	tortureOnly    = flag.String("subjects", "", "only these subjects, separated by commas")
	torturePlants  = flag.String("plant", "", "build the programs with these bugs, separated by commas")
	tortureTimeout = flag.Duration("heal-timeout", 15*time.Minute, "how long the cluster may need to heal")
	tortureOut     = flag.String("out", "", "the directory for the page and the logs")

	tortureSlowDisks = flag.Duration("slow-disks", 0, "how much longer each sync takes, through all storms")
	tortureBadLink   = flag.Duration("bad-link", 0, "the delay of one machine's link, with jitter and losses, through all storms")
	tortureFreezers  = flag.Bool("broken-freezers", false, "each freeze of a VM fails, through all storms")
)

// tortureRun is a cluster with the default settings, its clients, and all that they have observed.
type tortureRun struct {
	// rig has the switch, the disks and the nodes.
	rig *e2e.Rig
	t   *testing.T
	// ctx ends at Ctrl-C.
	ctx   context.Context
	start time.Time
	seed  uint64
	out   string
	// path is PATH for all that start a hypervisor.
	path string
	// commandEnv is added to the environment of commands.
	commandEnv []string

	// syncs is nil without --slow-disks.
	syncs *testtier.SlowSyncs

	machines []*tortureMachine
	// api reaches each node, also one that is cut off.
	api      *client.Client
	witness  *witness
	subjects []subject
	shop     *shopSubject                            // nil if --subjects leaves it out
	roles    atomic.Pointer[map[torture.Role]string] // the names of nodes

	// restoring is locked during a restore of the cluster, which invalidates the revisions that clients have read.
	restoring sync.RWMutex

	// installing is locked during an installation, and guards rounds.
	installing sync.Mutex
	rounds     []installRound // the unfinished ones

	mu          sync.Mutex
	record      torture.Record
	connections []net.Conn // of the clients
}

func TestMain(m *testing.M) {
	e2e.RunIfHelper()
	m.Run()
}

func TestTorture(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	e2e.SkipWithoutTools(t, "nft", "tc")
	buildPrograms(t)

	ctx, stopSignals := signal.NotifyContext(t.Context(), os.Interrupt, syscall.SIGTERM)
	t.Cleanup(stopSignals) // runs last, so that a second Ctrl-C doesn't end the clean-up

	r := &tortureRun{t: t, ctx: ctx, start: time.Now(), out: *tortureOut}
	context.AfterFunc(ctx, r.closeConnections)
	storms, nodes := r.plan()
	if *tortureSlowDisks > 0 {
		r.syncs = testtier.WatchSyncs(t)
	}
	r.startCluster(nodes)

	var verdicts []torture.Verdict
	defer func() { r.report(verdicts) }()

	r.await("the network tables", r.checkTablesStored)
	r.record.Recovery.Before = r.inventory()
	r.createSubjects()
	if ctx.Err() != nil || t.Failed() || r.hasProblems() {
		return
	}

	stopClients := r.startClients()
	defer stopClients()
	if !r.awaitHealth("before the first fault") {
		return
	}

	endLastingFaults := r.beginLastingFaults()
	isHealthy := r.runStorms(storms) && r.awaitHealth("after the last fault") && r.finishUpgrade()
	endLastingFaults()
	stopClients()
	r.saveState()
	if ctx.Err() != nil || t.Failed() {
		return
	}

	r.say("examining the data")
	for _, s := range r.subjects {
		s.examine()
	}
	if isHealthy {
		r.removeSubjects()
	}
	if ctx.Err() == nil {
		r.finishRecord()
		verdicts = torture.Judge(&r.record)
	}
}

// plan returns the schedule and the number of machines.
func (r *tortureRun) plan() (storms []torture.Storm, nodes int) {
	const (
		fewestNodes = 3
		mostNodes   = 5
	)

	r.seed = cmp.Or(*tortureSeed, 1+rand.Uint64N(1_000_000))
	nodes = cmp.Or(*tortureNodes, fewestNodes+int(r.seed%(mostNodes-fewestNodes+1)))
	if nodes < fewestNodes || nodes > mostNodes {
		r.t.Fatalf("--nodes is %d, and must be from %d to %d", nodes, fewestNodes, mostNodes)
	}
	r.record.Command = fmt.Sprintf("scripts/torture --minutes %g --seed %d --nodes %d", *tortureMinutes, r.seed, nodes)

	var exposingKinds []string
	for _, plant := range orPanic(torture.FindPlants(*torturePlants)) { // buildPrograms has found them
		r.say("the programs have the bug %s, so the judge %q must fail", plant.Name, plant.Judge)
		exposingKinds = append(exposingKinds, plant.Faults)
	}
	names := cmp.Or(*tortureKinds, strings.Join(exposingKinds, ","))

	flag.Visit(func(f *flag.Flag) {
		if slices.Contains([]string{"faults", "subjects", "plant", "slow-disks", "bad-link", "broken-freezers"}, f.Name) {
			r.record.Command += fmt.Sprintf(" --%s=%s", f.Name, f.Value)
		}
	})
	r.say("%s", r.record.Command)
	return torture.Schedule(r.seed, tortureLength(), chooseKinds(r.t, names)), nodes
}

func tortureLength() time.Duration { return time.Duration(*tortureMinutes * float64(time.Minute)) }

// runStorms injects the faults, and returns when all have ended. The result is false if the cluster has not healed
// where it had to.
func (r *tortureRun) runStorms(storms []torture.Storm) bool {
	var faults sync.WaitGroup
	defer faults.Wait()

	installs := len(r.rounds) * len(r.machines)
	installsInStorm := torture.InstallsInStorm(installs, len(storms))
	zero := time.Now()
	end := zero.Add(tortureLength())
	for _, storm := range storms {
		begin := zero.Add(storm.At)
		if begin.After(end) || !r.sleep(time.Until(begin)) || r.t.Failed() {
			break
		}

		// A fault that must run alone waits for this installation.
		faults.Go(func() {
			if install := storm.Install(); r.sleep(install.Delay) {
				r.installOnMachines(install, installsInStorm)
			}
		})

		if !storm.IsAlone() {
			for _, fault := range storm.Faults {
				faults.Go(func() {
					if r.sleep(fault.Delay) {
						r.inject(fault)
					}
				})
			}
			continue
		}

		faults.Wait()
		fault := storm.Faults[0]
		if !r.awaitHealth("before " + fault.Name) {
			return false
		}
		r.inject(fault)
		if r.hasProblems() {
			return false
		}

		// The rest of the schedule is postponed by the time that the waits have taken.
		zero = time.Now().Add(-storm.At - storm.Length())
	}

	// Long waits may have used up the time before each machine has had its storm.
	faults.Wait()
	r.installOnMachines(torture.Fault{Kind: torture.Install}, installs)
	return true
}

// now returns the time for the record.
func (r *tortureRun) now() time.Duration { return time.Since(r.start) }

// sleep reports whether the run continues.
func (r *tortureRun) sleep(d time.Duration) bool { return ctxtime.Sleep(r.ctx, d) }

// say prints progress. The time of day is for a comparison with the logs.
func (r *tortureRun) say(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%s %6.1f s  %s\n", time.Now().Format(time.TimeOnly), r.now().Seconds(), fmt.Sprintf(format, args...))
}

// note changes the record. Any goroutine may call it.
func (r *tortureRun) note(change func(*torture.Record)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.record)
}

// repeat calls a function again and again in a goroutine, with a pause in between, until stop is called or the test ends.
func (r *tortureRun) repeat(pause time.Duration, f func()) (stop func()) {
	ctx, cancel := context.WithCancel(r.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		defer r.failOnPanic()
		for ctx.Err() == nil {
			f()
			ctxtime.Sleep(ctx, pause)
		}
	})

	stop = func() {
		cancel()
		running.Wait()
	}
	r.t.Cleanup(stop)
	return stop
}

// failOnPanic is deferred by each goroutine, because a panic there would end the program without a clean-up.
func (r *tortureRun) failOnPanic() {
	if cause := recover(); cause != nil {
		r.t.Errorf("panic: %v\n%s", cause, debug.Stack())
	}
}

// finishRecord adds what was observed outside of the record.
func (r *tortureRun) finishRecord() {
	r.record.Length = r.now()
	r.record.Instances = r.witness.finish()
	for _, m := range r.machines {
		m.saveHelperLogs()
		r.record.Recovery.Problems = append(r.record.Recovery.Problems, m.crashes()...)
	}
}

// report leaves the page, the logs and the last line. A run that has not reached its judges has no verdicts.
func (r *tortureRun) report(verdicts []torture.Verdict) {
	summary := torture.Summary(&r.record, verdicts)
	if verdicts == nil {
		r.finishRecord()
		summary = fmt.Sprintf("NO VERDICT: the run has ended early, after %d faults", len(r.record.Faults))
		r.t.Errorf("%s; problems: %q", summary, r.record.Recovery.Problems)
	}
	for _, verdict := range verdicts {
		for _, violation := range verdict.Violations {
			r.say("VIOLATION (%s): %s", verdict.Judge, violation)
			r.t.Errorf("%s: %s", verdict.Judge, violation)
		}
	}

	for _, m := range r.machines {
		r.saveFile(m.Name+".log", string(orPanic(os.ReadFile(m.LogFile))))
	}
	var logs []string
	for _, path := range orPanic(filepath.Glob(filepath.Join(r.outDir(), "*.log"))) {
		logs = append(logs, filepath.Base(path))
	}

	page := orPanic(os.Create(filepath.Join(r.outDir(), "index.html")))
	orPanic(0, torture.WritePage(page, &r.record, verdicts, logs))
	orPanic(0, page.Close())
	r.saveFile("summary", summary+"\n")
	r.t.Logf("%s\n%s\n%s", r.record.Command, page.Name(), summary)
	r.say("cleaning up; the page is %s", page.Name())
}

// outDir returns the directory of the page. Without --out, a new one stays only after a failure.
func (r *tortureRun) outDir() string {
	if r.out == "" {
		r.out = orPanic(os.MkdirTemp("", "torture-"))
		r.t.Cleanup(func() {
			if !r.t.Failed() {
				orPanic(0, os.RemoveAll(r.out))
			}
		})
	}
	return r.out
}

func (r *tortureRun) saveFile(name, content string) {
	orPanic(0, os.WriteFile(filepath.Join(r.outDir(), name), []byte(content), 0o644))
}

// saveState stores what the cluster reports about itself, and the output of the guests.
func (r *tortureRun) saveState() {
	commands := [][]string{{"node", "list"}, {"vm", "list"}, {"volume", "list"}, {"disk", "list", "--orphaned", "-o", "wide"}}
	for _, name := range r.vmNames() {
		commands = append(commands, []string{"vm", "explain", name})
		r.saveFile(name+".log", r.blixard(briefly, "logs", "-t", name).String())
	}

	state := ""
	for _, args := range commands {
		state += fmt.Sprintf("blixard %q: %v\n", args, r.blixard(briefly, args...))
	}
	r.saveFile("state.log", state)
	r.saveFile("events.log", r.blixard(briefly, "events").String())
}

// buildPrograms builds the programs, with the bugs of --plant.
func buildPrograms(t *testing.T) {
	plants, err := torture.FindPlants(*torturePlants)
	if err != nil {
		t.Fatal(err)
	}
	var flags []string
	if len(plants) > 0 {
		flags = []string{"-overlay=" + orPanic(torture.WriteOverlay(plants, "../../..", t.TempDir()))}
	}

	tearDown, err := e2e.SetUp(flags...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(tearDown)
}

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
