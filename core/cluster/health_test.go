package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/hypervisor"
)

func tcpProbe(host string, port uint32) *blixardv1.Health {
	return &blixardv1.Health{Probe: &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: host, Port: port}}}
}

func httpProbe(path string, status uint32) *blixardv1.Health {
	return &blixardv1.Health{Probe: &blixardv1.Health_Http{Http: &blixardv1.HTTPProbe{Port: 80, Path: path, Status: status}}}
}

func agentProbe() *blixardv1.Health {
	return &blixardv1.Health{Probe: &blixardv1.Health_Agent{Agent: &blixardv1.AgentProbe{}}}
}

func TestHealthCheckIsRefusedAtItsInvalidField(t *testing.T) {
	ms := blixardv1.Milliseconds
	probeWith := func(change fields) *blixardv1.Health { return edited(tcpProbe("", 80), change) }

	for _, c := range []struct {
		name      string
		health    *blixardv1.Health
		wantField string // empty if the check is valid
	}{
		{"a TCP probe needs no host", tcpProbe("", 80), ""},
		{"the host may be an IPv6 address", tcpProbe("fd00::1", 80), ""},
		{"the path may have a query", httpProbe("/ready?x=1", 204), ""},
		{"a process probe needs no settings", &blixardv1.Health{Probe: &blixardv1.Health_Process{}}, ""},
		{"a check needs a probe", &blixardv1.Health{}, "spec.health"},
		{"the host must not be a name", tcpProbe("web.example", 80), "spec.health.tcp.host"},
		{"the host must not have a zone", tcpProbe("fe80::1%eth0", 80), "spec.health.tcp.host"},
		{"the port is at least 1", tcpProbe("", 0), "spec.health.tcp.port"},
		{"the port is at most 65535", tcpProbe("", 65536), "spec.health.tcp.port"},
		{"the path begins with a slash", httpProbe("ready", 0), "spec.health.http.path"},
		{"the path has no blank", httpProbe("/a b", 0), "spec.health.http.path"},
		{"the status is at least 100", httpProbe("/", 99), "spec.health.http.status"},
		{"a process VM has no agent to probe", &blixardv1.Health{Probe: &blixardv1.Health_Agent{}}, "spec.health.agent"},
		{"the interval is at least a second", probeWith(fields{"Interval": ms(999)}), "spec.health.interval"},
		{"the timeout is at most the interval", probeWith(fields{"Interval": ms(1000), "Timeout": ms(1001)}), "spec.health.timeout"},
		{"the timeout is at least 100 ms", probeWith(fields{"Timeout": ms(99)}), "spec.health.timeout"},
		{"the threshold is at most 100", probeWith(fields{"UnhealthyThreshold": 101}), "spec.health.unhealthy_threshold"},
		{"the start period can't last for days", probeWith(fields{"StartPeriod": ms(1 << 30)}), "spec.health.start_period"},
	} {
		t.Run(c.name, func(t *testing.T) {
			spec := edited(processSpec(), fields{"Health": c.health})
			wantErrorField(t, vmspec.ValidateVM("web", spec), c.wantField)
		})
	}
}

// The host runs the probe, so a loopback address leads to the guest only through a forwarded port.
func TestProbeMustReachTheGuestAndNotItsHost(t *testing.T) {
	// forward leads from port 8080 of the host to port 80 of the guest.
	forward := func(changes ...fields) []*blixardv1.Interface {
		port := edited(&blixardv1.PortForward{HostPort: 8080, GuestPort: 80}, changes...)
		return []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{port}}}
	}
	udp := fields{"Protocol": blixardv1.Protocol_PROTOCOL_UDP}
	secondLoopback := fields{"Address": "127.0.0.2"}

	for _, c := range []struct {
		name        string
		probe       *blixardv1.Health
		interfaces  []*blixardv1.Interface
		wantRefused bool
	}{
		{"the forwarded port is accepted", tcpProbe("127.0.0.1", 8080), forward(), false},
		{"the guest's port on loopback is refused", tcpProbe("127.0.0.1", 80), forward(), true},
		{"an unrelated port is refused", tcpProbe("127.0.0.1", 81), forward(), true},
		{"a port that is forwarded for UDP is refused", tcpProbe("127.0.0.1", 8080), forward(udp), true},
		{"a port that is forwarded on another address is refused", tcpProbe("127.0.0.1", 8080), forward(secondLoopback), true},
		{"a port that is forwarded on the probed address is accepted", tcpProbe("127.0.0.2", 8080), forward(secondLoopback), false},
		{"the IPv6 loopback is refused", tcpProbe("::1", 8080), forward(), true},
		{"the unspecified address is refused", tcpProbe("0.0.0.0", 80), nil, true},
		{"any other address is accepted without a forward", tcpProbe("10.1.0.5", 80), nil, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := vmspec.ValidateVM("web", edited(imageSpec(), fields{"Interfaces": c.interfaces, "Health": c.probe}))
			if !c.wantRefused {
				wantErrorReason(t, err, "")
				return
			}
			wantErrorReason(t, err, "ProbeReachesHost")
			wantErrorField(t, err, "spec.health.tcp.host")
		})
	}
}

func TestAgentProbeSuitsEachHypervisorThatBootsImages(t *testing.T) {
	spec := edited(imageSpec(), fields{"Health": agentProbe()})
	wantErrorReason(t, vmspec.ValidateVM("web", spec), "")
	wantErrorReason(t, vmspec.ValidateVM("web", edited(spec, fields{"Hypervisor": kindFirecracker})), "")

	suitable := hypervisor.Names(vmspec.Kinds(spec, vmspec.Wanted(spec)))
	wantEqual(t, suitable, "QEMU, cloud-hypervisor or Firecracker")
}

func TestNewVMGetsTheDefaultsOfItsHealthCheck(t *testing.T) {
	s := newScene(t, "ant")
	health := edited(httpProbe("", 0), fields{"Interval": blixardv1.Milliseconds(2000)})

	vm := s.addVM("web", edited(processSpec(), fields{"Health": health}))
	wantFields(t, vm.Spec.Health, fields{
		"StartPeriodMs": 30_000, "TimeoutMs": 2000, "HealthyThreshold": 1, "UnhealthyThreshold": 3,
		"GetHttp.Path": "/", "GetHttp.Host": "127.0.0.1",
	})
}

func TestStatusHasTheLastReportedHealth(t *testing.T) {
	const (
		healthy   = logv1.HealthState_HEALTH_STATE_HEALTHY
		unhealthy = logv1.HealthState_HEALTH_STATE_UNHEALTHY
	)
	s := webScene(t, statelessSpec())
	for _, reported := range []logv1.HealthState{healthy, unhealthy, unhealthy, healthy, healthy} {
		s.observe("web", fields{"Health": reported})
		s.wantVM("web", fields{"Status.Health": reported})
	}
}

// afterFailures changes an observation into that of the attempt that follows n failed ones.
func afterFailures(n uint32) fields {
	failure := &logv1.Failure{Attempt: n, Reason: "Unhealthy", Message: "its health check failed 3 times", ExitCode: 1}
	return fields{"Attempt": n + 1, "Failures": n, "LastFailure": failure}
}

func TestEachFailedAttemptAddsOneEvent(t *testing.T) {
	s := webScene(t, statelessSpec())
	for i, phase := range []logv1.Phase{vmRunning, vmRunning, vmFailed, vmFailed} {
		failures := i + 1
		for range 2 { // a host repeats its reports
			s.observe("web", afterFailures(uint32(failures)), fields{"Phase": phase})
			s.wantEventCount("VMFailed", failures)
		}
	}
}

func TestCrashLoopAddsOneEventWhenItBegins(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.observe("web", afterFailures(record.CrashLoops-1))
	s.wantEventCount("VMCrashLoop", 0)

	s.observe("web", afterFailures(record.CrashLoops), fields{"Phase": vmFailed})
	s.wantEventCount("VMCrashLoop", 1)

	s.observe("web", afterFailures(record.CrashLoops+1), fields{"Phase": vmFailed})
	s.wantEventCount("VMCrashLoop", 1)
}

func TestExplainMentionsARestartOnlyAfterAFailure(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.addVM("web", statelessSpec())
	s.observe("web", fields{"Attempt": 1})
	s.wantSummary("web", placedOnEmptiest("ant"))

	s.observe("web", afterFailures(1))
	wantWords(t, s.explanation("web").Summary, "restarted")
	wantWords(t, s.explanation("web").Summary, "its health check failed 3 times")
}

// A restarted daemon reports no last failure, which must not erase the stored one.
func TestLastFailureSurvivesARestartOfTheDaemon(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.observe("web", afterFailures(4), fields{"Phase": vmFailed})
	recorded := fields{"Status.LastFailure.Attempt": 4, "Status.LastFailure.Time": s.wallTime()}
	s.wantVM("web", recorded)

	s.observe("web", fields{"Attempt": 1})
	s.wantVM("web", recorded)
}

// A VM that never ran must not be described with exit code 0.
func TestLastEndNamesReasonOrExitCode(t *testing.T) {
	const (
		failed = logv1.Phase_PHASE_FAILED
		runs   = logv1.Phase_PHASE_RUNNING
	)
	for want, st := range map[string]*logv1.VMStatus{
		"by BuildFailed":   {Phase: failed, Reason: "BuildFailed"},
		"by Unhealthy":     {Phase: runs, Reason: "Running", LastFailure: &logv1.Failure{Reason: "Unhealthy"}},
		"with exit code 3": {Phase: failed, Reason: "Exited", ExitCode: 3},
		"with exit code 0": {Phase: runs, Reason: "Running"},
	} {
		if got := text.Sentence(record.DescribeLastEnd(st)); got != want {
			t.Errorf("%v: %q, want %q", st, got, want)
		}
	}
	vm := &logv1.VM{Name: "a", Run: true, Status: &logv1.VMStatus{Phase: failed, Reason: "BuildFailed", Failures: record.CrashLoops}}
	if text := record.DescribeCrashLoop(vm); strings.Contains(text, "exit code") || !strings.Contains(text, "BuildFailed") {
		t.Error(text)
	}
	if text := record.DescribeCrashLoop(vm); strings.Contains(text, "blixard logs") {
		t.Errorf("a VM that has never run has no console: %s", text)
	}
}

func TestHealthDefaultsKeepGivenValues(t *testing.T) {
	const (
		defaults = `"startPeriod":"30s","interval":"10s","timeout":"5s","healthyThreshold":1,"unhealthyThreshold":3`
		own      = `"startPeriod":"0.007s","interval":"2s","healthyThreshold":4,"unhealthyThreshold":5`
	)
	for _, c := range []struct{ source, given, want string }{
		{"boot", `"tcp":{}`, `"tcp":{},` + defaults},
		{"boot", `"http":{}`, `"http":{"path":"/"},` + defaults},
		{"process", `"tcp":{}`, `"tcp":{"host":"127.0.0.1"},` + defaults},
		{"process", `"http":{"path":"/up"}`, `"http":{"host":"127.0.0.1","path":"/up"},` + defaults},
		{"process", `"tcp":{"host":"::1"},` + own, `"tcp":{"host":"::1"},"timeout":"2s",` + own},
		{"process", `"http":{"host":"::1"},"timeout":"0.15s",` + own, `"http":{"host":"::1","path":"/"},"timeout":"0.15s",` + own},
	} {
		spec := func(health string) *blixardv1.VMSpec { return specOf(t, `{"`+c.source+`":{},"health":{`+health+`}}`) }
		wantProto(t, New().withDefaults(spec(c.given)).Health, spec(c.want).Health)
	}
}

func TestEachChangeOfConditionAddsOneEvent(t *testing.T) {
	const (
		healthy   = logv1.HealthState_HEALTH_STATE_HEALTHY
		unhealthy = logv1.HealthState_HEALTH_STATE_UNHEALTHY
	)
	s := webScene(t, statelessSpec())
	failure := func(attempt uint32, reason string) fields {
		return fields{"LastFailure": &logv1.Failure{Attempt: attempt, Reason: reason, Message: "first\nsecond"}}
	}
	for _, step := range []struct {
		seen          fields
		kind, message string
	}{
		{fields{"Health": healthy}, "", ""},
		{fields{"Health": unhealthy, "HealthMessage": "refused"}, "VMUnhealthy", "refused"},
		{fields{"Health": healthy}, "VMHealthy", text.VMHealthy.With()},
		{fields{"Phase": vmPaused, "Reason": vocab.DiskFull, "Message": "full"}, "VMPaused", "full"},
		{nil, "VMResumed", text.VMResumed.With()},
		{failure(2, "Crashed"), "VMFailed", text.VMFailed.With(2, "Crashed", "first")},
		{failure(3, "Crashed"), "VMFailed", text.VMFailed.With(3, "Crashed", "first")},
		{failure(3, "Killed"), "VMFailed", text.VMFailed.With(3, "Killed", "first")},
		{fields{"Failures": 2}, "", ""},
		{fields{"Failures": 3}, "VMCrashLoop", text.VMCrashLoop.With(3)},
		{nil, "", ""},
	} {
		if step.kind != "" {
			s.observe("web", step.seen)
			s.wantEvents(event{step.kind, "web", "ant", step.message})
		}
		if step.kind == "VMFailed" {
			s.wantVM("web", fields{"Status.LastFailure.Time": s.wallTime()})
		}
		s.observe("web", step.seen)
		s.wantEvents()
	}
	s.accept(&logv1.PowerOp{Name: "web"})
	s.observe("web", fields{"Failures": 3})
	s.wantEvents()
}

// A host sends only its newest observation, and it may end an unhealthy VM between two heartbeats.
func TestUnhealthyAttemptAddsOneEventWhateverWasReported(t *testing.T) {
	const why = "the health check failed 2 times in a row, so the VM was ended: refused"
	failure := &logv1.Failure{Attempt: 1, Reason: "Unhealthy", Message: why, ExitCode: 1}

	isUnhealthy := fields{"Attempt": 1, "Health": logv1.HealthState_HEALTH_STATE_UNHEALTHY, "HealthMessage": "refused"}
	hasEnded := fields{"Attempt": 1, "Phase": logv1.Phase_PHASE_FAILED, "LastFailure": failure}
	runsAgain := fields{"Attempt": 2, "LastFailure": failure}
	isUnhealthyAgain := fields{"Attempt": 2, "LastFailure": failure, "Health": logv1.HealthState_HEALTH_STATE_UNHEALTHY, "HealthMessage": "refused"}

	fromState := event{"VMUnhealthy", "web", "ant", "refused"}
	fromFailure := event{"VMUnhealthy", "web", "ant", why}
	failed := event{"VMFailed", "web", "ant", text.VMFailed.With(1, "Unhealthy", why)}

	for _, c := range []struct {
		name          string
		before, after fields
		want          []event
	}{
		{"the state was reported", isUnhealthy, hasEnded, []event{failed}},
		{"only the end is reported", fields{"Attempt": 1}, hasEnded, []event{fromFailure, failed}},
		{"only the next attempt is reported", fields{"Attempt": 1}, runsAgain, []event{fromFailure, failed}},
		{"the next attempt is unhealthy too", isUnhealthy, isUnhealthyAgain, []event{failed, fromState}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := webScene(t, statelessSpec())
			s.observe("web", c.before)
			s.observe("web", c.after)
			s.wantEvents(c.want...)

			s.observe("web", c.after)
			s.wantEvents()
		})
	}
}

func TestExitWithZeroIsNotAFailure(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.observe("web", fields{"LastFailure": &logv1.Failure{Attempt: 1, Reason: "Exited"}})
	s.wantEvents(event{"VMExited", "web", "ant", text.VMExited.With(1)})

	s.observe("web", fields{"LastFailure": &logv1.Failure{Attempt: 2, Reason: "Exited", Message: "exit code 3", ExitCode: 3}})
	s.wantEvents(event{"VMFailed", "web", "ant", text.VMFailed.With(2, "Exited", "exit code 3")})
}

func TestEachKillHasOneEvent(t *testing.T) {
	s := freezingScene(t)
	afterGrace := fields{"LastKill": &logv1.Kill{Attempt: 1, GraceMs: 5000}}
	s.observe("web", afterGrace)
	s.wantEvents(event{"VMKilled", "web", "ant", text.VMKilledAfterGrace.With(1, "5s")})
	s.observe("web", afterGrace, fields{"Attempt": 2})
	s.wantEvents()

	s.observe("web", fields{"LastKill": &logv1.Kill{Attempt: 2}})
	s.wantEvents(event{"VMKilled", "web", "ant", text.VMKilledAtLeaseEnd.With(2)})

	// The only observation after the kill of a deleted VM may be that of its removal.
	s.request(&logv1.DeleteVMOp{Name: "web"})
	s.observe("web", fields{"LastKill": &logv1.Kill{Attempt: 3, GraceMs: 5000}, "Removed": true})
	s.wantEvent("VMKilled", "web", "ant", text.VMKilledAfterGrace.With(3, "5s"))
}

func TestWaitAddsOneEventAndIsNotACrashLoop(t *testing.T) {
	for _, reason := range []string{"DiskMissing", "OriginalOn"} {
		s := webScene(t, statelessSpec())
		fail := func(attempt uint32, failures int, message string) {
			s.observe("web", fields{"Failures": failures, "LastFailure": &logv1.Failure{Attempt: attempt, Reason: reason, Message: message, ExitCode: 1}})
		}
		wantFailed := func(attempt int, message string) {
			s.wantEvents(event{"VMFailed", "web", "ant", text.VMFailed.With(attempt, reason, message)})
		}

		fail(1, 1, "first")
		wantFailed(1, "first")
		fail(3, 3, "first")
		s.wantEvents()
		fail(4, 4, "second")
		wantFailed(4, "second")

		// The VM has run in between.
		fail(6, 1, "second")
		wantFailed(6, "second")
	}
}
