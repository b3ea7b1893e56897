package vmm

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

const (
	whenStarted   = blixardv1.DependencyCondition_DEPENDENCY_CONDITION_STARTED
	whenHealthy   = blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY
	whenCompleted = blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED
)

// podRig is a running pod with an agent that executes each action at once.
type podRig struct {
	*rig
	agent   []ContainerReport
	isDeaf  bool            // the agent loses its actions
	sick    map[string]bool // the containers whose probes fail
	clients int             // the open connections of each container
}

func server(name string, after ...*blixardv1.Dependency) *blixardv1.Container {
	return &blixardv1.Container{
		Name:          name,
		Source:        &blixardv1.Container_Program{Program: &blixardv1.Program{}},
		RestartPolicy: restartAlways,
		StopGrace:     blixardv1.Milliseconds(3000),
		StartAfter:    after,
	}
}

func job(name string, after ...*blixardv1.Dependency) *blixardv1.Container {
	container := server(name, after...)
	container.RestartPolicy = restartNever
	return container
}

// checked gives a container a command as its health check, which first runs after 2 s.
func checked(container *blixardv1.Container) *blixardv1.Container {
	container.Health = &blixardv1.Health{
		Probe:              &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{}},
		Interval:           blixardv1.Milliseconds(2000),
		UnhealthyThreshold: 2,
	}
	return container
}

func after(name string, condition blixardv1.DependencyCondition) *blixardv1.Dependency {
	return &blixardv1.Dependency{Name: name, Condition: condition}
}

func podSpec(containers ...*blixardv1.Container) *blixardv1.VMSpec {
	return &blixardv1.VMSpec{
		Source:    &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Containers: containers}},
		StopGrace: blixardv1.Milliseconds(grace / milli),
	}
}

// newPodRig returns a pod whose guest has just booted.
func newPodRig(t *testing.T, containers ...*blixardv1.Container) *podRig {
	p := &podRig{rig: builtRig(t), agent: make([]ContainerReport, len(containers)), sick: map[string]bool{}}
	p.bootGuest()
	p.Want.Spec = podSpec(containers...)
	p.report.Pod = &Pod{Spec: p.Want.Spec}
	for _, container := range containers {
		p.Want.DesiredContainers = append(p.Want.DesiredContainers, &logv1.DesiredContainer{Name: container.Name, RunGeneration: 5})
		for range container.Interfaces {
			p.report.Pod.Interfaces = append(p.report.Pod.Interfaces, &logv1.InterfaceConfig{})
		}
	}
	return p
}

func (p *podRig) indexOf(name string) int {
	return slices.IndexFunc(p.report.Pod.Spec.GetBoot().Containers, func(c *blixardv1.Container) bool { return c.Name == name })
}

func (p *podRig) desiredOf(name string) *logv1.DesiredContainer {
	return p.Want.DesiredContainers[p.indexOf(name)]
}

func (p *podRig) statusOf(name string) *logv1.ContainerStatus {
	return p.Observation().Containers[p.indexOf(name)]
}

func (p *podRig) exit(name string, code int32) {
	p.agent[p.indexOf(name)].Ready = false
	p.agent[p.indexOf(name)].Exit = ProgramExit(code)
}

func (p *podRig) restartDaemon() {
	want := p.Want
	p.Unit = NewUnit(p.UID)
	p.Want = want
}

// runFor lets d pass, and returns all actions except probes and builds. No build ends.
func (p *podRig) runFor(d int64) (actions []string) {
	nextID := func() uint64 {
		p.lastID++
		return p.lastID
	}
	c := Context{Host: p.host, Deadline: func(ms uint32) int64 { return p.leases[ms] }, NextID: nextID}

	for end := p.now + d; p.now <= end; {
		pod := *p.report.Pod
		pod.Containers = slices.Clone(p.agent)
		p.report.Pod = &pod
		p.deliverReport()

		action := p.Plan(p.now, c)
		if action == nil {
			p.now = min(p.Due(), end+1)
			continue
		}
		p.execute(action)
		if action.Verb != Probe && action.Verb != Build {
			actions = append(actions, strings.TrimSpace(strings.TrimSuffix(action.Verb.String(), "Container")+" "+action.Container))
		}
	}
	return actions
}

func (p *podRig) execute(action *Action) {
	p.last[action.Verb] = action
	name := action.Container
	switch {
	case action.Verb == Probe && p.sick[name]:
		p.finishAction(Probe, "no answer")
	case action.Verb == Probe:
		p.finishWith(Probe, Done{Sockets: Sockets{Listening: []uint16{80}, Connections: p.clients}})
	case action.Verb == StartContainer && !p.isDeaf:
		p.agent[p.indexOf(name)] = ContainerReport{ContainerStart: action.ContainerStart, Ready: true}
	case action.Verb == StopContainer && !p.isDeaf:
		p.agent[p.indexOf(name)].AskedToStop = true
		p.exit(name, 0)
	}
}

func (p *podRig) wantWithin(d int64, actions ...string) {
	p.t.Helper()
	wantValue(p.t, "the actions", p.runFor(d), actions)
}

func (p *podRig) wantContainer(name string, phase logv1.Phase, reason vocab.VMReason) {
	p.t.Helper()
	if status := p.statusOf(name); status.Phase != phase || vocab.ReasonOf(status) != reason {
		p.t.Fatalf("status {%v}, want %v %s", status, phase, reason)
	}
}

const hour = 3600 * second

// shop is a web server that waits for a migration, which waits for a healthy database.
func shop(t *testing.T) *podRig {
	return newPodRig(t, server("web", after("migrate", whenCompleted)), job("migrate", after("db", whenHealthy)), checked(server("db")))
}

func TestContainersStartInOrder(t *testing.T) {
	p := shop(t)
	p.wantWithin(second, "Start db")
	wantEqual(t, p.statusOf("migrate").Message, "waiting for db to be healthy")
	p.wantWithin(hour, "Start migrate")

	p.exit("migrate", 0)
	p.wantWithin(hour, "Start web")
	p.wantContainer("migrate", stopped, vocab.Exited)
	wantEqual(t, p.statusOf("migrate").Finished, true)
}

func TestFinishedJobIsSkippedAndItsDependenciesAreAwaited(t *testing.T) {
	p := shop(t)
	p.desiredOf("migrate").FinishedRun = 5
	p.wantWithin(second, "Start db")
	p.wantWithin(hour, "Start web")
}

func TestFailedJobHoldsItsDependentsUntilItSucceeds(t *testing.T) {
	p := shop(t)
	p.wantWithin(hour, "Start db", "Start migrate")
	p.exit("migrate", 3)
	p.wantWithin(hour)
	p.wantContainer("web", pending, vocab.Waiting)

	p.desiredOf("migrate").RunGeneration++
	p.wantWithin(0, "Start migrate")
	p.exit("migrate", 0)
	p.wantWithin(0, "Start web")
}

func TestEndOfWaitForUnhealthyDependency(t *testing.T) {
	type testCase struct {
		isOptional, isStopped bool
		want                  []string
	}
	runCases(t, map[string]testCase{
		"required":            {want: []string{"Start db"}},
		"optional":            {isOptional: true, want: []string{"Start db", "Start web"}},
		"stopped by its user": {isStopped: true, want: []string{"Start web"}},
	}, func(t *testing.T, c testCase) {
		dependency := after("db", whenHealthy)
		dependency.Optional = c.isOptional
		p := newPodRig(t, server("web", dependency), checked(server("db")))
		p.sick["db"] = true
		p.desiredOf("db").Stopped = c.isStopped
		p.wantWithin(dependencyTimeout-second, c.want...)

		p.runFor(second)
		p.wantContainer("web", running, vocab.Running)
	})
}

// A drain would otherwise wait for the replica without end.
func TestReplicaThatWaitsTooLongIsDown(t *testing.T) {
	web := server("web", after("migrate", whenCompleted))
	web.Service = "web"
	p := newPodRig(t, web, job("migrate"))
	p.wantWithin(dependencyTimeout-second, "Start migrate")
	wantEqual(t, p.statusOf("web").Replica, logv1.ReplicaState_REPLICA_STATE_UNSPECIFIED)

	p.runFor(second)
	wantEqual(t, p.statusOf("web").Replica, logv1.ReplicaState_REPLICA_STATE_DOWN)
}

func TestSlowDependencyIsAwaitedWithoutLimit(t *testing.T) {
	db := checked(server("db"))
	db.Health.StartPeriod = blixardv1.Milliseconds(hour / milli)
	p := newPodRig(t, server("web", after("db", whenHealthy)), db)
	p.sick["db"] = true
	p.wantWithin(hour, "Start db")
}

func TestInterruptedJobHoldsItsDependents(t *testing.T) {
	p := shop(t)
	p.wantWithin(hour, "Start db", "Start migrate")
	p.desiredOf("migrate").Stopped = true
	p.wantWithin(hour, "Stop migrate")
}

func TestFinishedJobsRunAgainInOrder(t *testing.T) {
	p := newPodRig(t, job("first"), job("second", after("first", whenCompleted)))
	for range 2 {
		p.wantWithin(0, "Start first")
		p.exit("first", 0)
		p.wantWithin(0, "Start second")
		p.exit("second", 0)
		p.wantWithin(0)

		p.desiredOf("first").RunGeneration++
		p.desiredOf("second").RunGeneration++
	}
}

func TestInstanceThatAwaitsTwoUpdatesRepeatsNoJob(t *testing.T) {
	p := newPodRig(t, job("migrate"))
	p.updateSpec()
	p.Want.RestartWhenBuilt = true
	p.desiredOf("migrate").FinishedRun = 3
	p.wantWithin(hour)
}

func TestEachStartNeedsOwnerOfPIDNamespace(t *testing.T) {
	sidecar := server("sidecar")
	sidecar.PidOf = "web"
	p := newPodRig(t, sidecar, server("web"))
	p.wantWithin(0, "Start web", "Start sidecar")

	p.desiredOf("web").Stopped = true
	p.exit("sidecar", 137)
	p.wantWithin(hour, "Stop web")
}

func TestRestartLimitOfContainerSurvivesDaemon(t *testing.T) {
	worker := server("worker", after("web", whenStarted))
	worker.RestartPolicy = restartOnFailure
	worker.MaxRestarts = 1
	p := newPodRig(t, worker, server("web"))
	p.wantWithin(0, "Start web", "Start worker")

	p.exit("worker", 1)
	p.wantWithin(firstBackoff / 2)
	p.wantWithin(firstBackoff, "Start worker")

	p.restartDaemon()
	p.exit("worker", 1)
	p.wantWithin(hour)
	p.wantContainer("worker", failed, vocab.Exited)
	p.wantContainer("web", running, vocab.Running)
}

func TestNothingIsRequestedOrClaimedBeforeAgentReports(t *testing.T) {
	p := newPodRig(t, server("web"))
	p.agent = nil
	p.wantWithin(hour)
	p.wantContainer("web", logv1.Phase_PHASE_UNSPECIFIED, "")
}

func TestLostActionsAreRepeatedForSameAttempt(t *testing.T) {
	p := newPodRig(t, server("web"))
	p.isDeaf = true
	p.wantWithin(0, "Start web")
	p.isDeaf = false
	p.wantWithin(actionLifetime, "Start web")
	wantEqual(t, p.last[StartContainer].ContainerStart, ContainerStart{Attempt: 1, RunGeneration: 5})

	p.isDeaf = true
	p.desiredOf("web").Stopped = true
	p.wantWithin(actionLifetime, "Stop web", "Stop web")

	p.desiredOf("web").StopGraceMs = new(uint32(0))
	p.wantWithin(0, "Stop web")
	wantEqual(t, p.last[StopContainer].GraceMs, 0)
}

func TestPausedPodGetsNoActions(t *testing.T) {
	p := newPodRig(t, server("web"))
	p.Want.Paused = true
	p.report.Paused = true
	p.wantWithin(hour)
}

func TestOlderSpecIsSupervisedAndLeavesNewRunToNextInstance(t *testing.T) {
	p := newPodRig(t, server("web"), job("migrate"), server("removed"))
	p.wantWithin(0, "Start web", "Start migrate", "Start removed")
	p.exit("migrate", 0)

	p.Want.Spec = podSpec(server("web"), job("migrate"))
	p.updateSpec()
	p.Want.RestartWhenBuilt = true
	p.Want.DesiredContainers = []*logv1.DesiredContainer{{Name: "web", RunGeneration: 6}, {Name: "migrate", RunGeneration: 6, FinishedRun: 5}}
	p.restartDaemon()

	p.exit("web", 1)
	p.wantWithin(hour, "Stop removed", "Start web")
	wantEqual(t, p.statusOf("migrate").RunGeneration, 5)
}

func TestPowerButtonFinishesNoContainer(t *testing.T) {
	p := newPodRig(t, job("signalled"), job("victim"))
	p.runFor(0)
	p.restartVM()
	p.wantWithin(0, "Stop")

	p.agent[0].AskedToStop = true
	p.exit("signalled", 0)
	p.exit("victim", 1)
	p.wantWithin(second)
	wantEqual(t, p.statusOf("signalled").Finished, false)
	wantEqual(t, p.statusOf("victim").Finished, false)
}

func TestUnhealthyContainerIsRestartedAlone(t *testing.T) {
	web := checked(server("web"))
	web.Health.Probe = &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Port: 80}}
	p := newPodRig(t, web, server("db"))
	p.runFor(0)

	p.sick["web"] = true
	p.wantWithin(6*second, "Stop web", "Start web")
	wantEqual(t, vocab.ReasonOf(p.statusOf("web").LastFailure), vocab.Unhealthy)
}

func TestPodIsRestartedIfItsAgentHangs(t *testing.T) {
	p := newPodRig(t, server("web"))
	p.runFor(0)
	p.sick[""] = true
	p.wantWithin(179 * second)
	p.wantWithin(second, "Stop")
	p.wantStatus(stopping, vocab.Unhealthy, "power off")
}

// replicaPodRig returns a pod in which web-1, web-2 and web-3 serve one service. Each has a grace period of 3 s.
func replicaPodRig(t *testing.T) *podRig {
	replicas := []*blixardv1.Container{server("web-1"), server("web-2"), server("web-3")}
	for _, replica := range replicas {
		replica.Service = "web"
		replica.Interfaces = []*blixardv1.Interface{{}}
	}

	p := newPodRig(t, replicas...)
	p.runFor(second)
	return p
}

func (p *podRig) wantNothingWithin(d int64) {
	p.t.Helper()
	if actions := p.runFor(d); len(actions) > 0 {
		p.t.Fatalf("the actions within %d ms are %q, want none", d/milli, actions)
	}
}

func (p *podRig) wantAwaitedWithdrawals(names ...string) {
	p.t.Helper()
	wantValue(p.t, "the awaited withdrawals", p.AwaitedWithdrawals(), names)
}

func TestContainerStopsOnlyAfterItsWithdrawal(t *testing.T) {
	p := replicaPodRig(t)
	p.desiredOf("web-1").Stopped = true
	p.wantNothingWithin(second)

	p.ConfirmWithdrawal(p.now, p.now, "web-1")
	p.wantWithin(second, "Stop web-1")
}

func TestStopOfContainerWithdrawsNoOther(t *testing.T) {
	p := replicaPodRig(t)
	p.desiredOf("web-1").Stopped = true
	p.wantNothingWithin(second)

	p.wantAwaitedWithdrawals("web-1")
	wantValue(t, "the state of web-2", p.statusOf("web-2").Replica, logv1.ReplicaState_REPLICA_STATE_SERVING)
}

func TestStopOfPodWithdrawsEachContainerThatStillRuns(t *testing.T) {
	p := replicaPodRig(t)
	p.desiredOf("web-1").Stopped = true
	p.wantWithin(hour, "Stop web-1")

	p.stopVM()
	p.wantNothingWithin(0)
	p.wantAwaitedWithdrawals("web-2", "web-3")
}

func TestOpenConnectionsDelayStopOfPodForGraceOfItsContainers(t *testing.T) {
	p := replicaPodRig(t)
	p.clients = 1
	p.stopVM()
	p.wantNothingWithin(0)
	for _, name := range p.AwaitedWithdrawals() {
		p.ConfirmWithdrawal(p.now, p.now, name)
	}

	p.wantNothingWithin(2 * second)
	p.wantWithin(second, "Stop")
}

func TestLyingGuestCausesAtMostOneActionForEachContainerAndReport(t *testing.T) {
	p := shop(t)
	p.isDeaf = true
	random := rand.New(rand.NewPCG(1, 2))
	number := func() uint32 { return []uint32{0, 1, 5, math.MaxUint32}[random.IntN(4)] }

	for range 5000 {
		p.agent[random.IntN(len(p.agent))] = ContainerReport{
			ContainerStart: ContainerStart{Attempt: number(), RunGeneration: number(), Restarts: number()},
			Ready:          random.IntN(2) == 0,
			AskedToStop:    random.IntN(2) == 0,
			Exit:           []*Exit{nil, crash, powerOff}[random.IntN(3)],
		}
		p.now += second
		if actions := p.runFor(0); len(actions) > len(p.agent) {
			t.Fatalf("actions %v after %+v", actions, p.agent)
		}
		p.wantStatus(running, vocab.Running, "")
	}
}
