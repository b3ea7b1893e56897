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

func TestHealthIsValidatedAndRecorded(t *testing.T) {
	tcp := func(host string, port uint32) *blixardv1.Health {
		return &blixardv1.Health{Probe: &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: host, Port: port}}}
	}
	get := func(path string, status uint32) *blixardv1.Health {
		return &blixardv1.Health{Probe: &blixardv1.Health_Http{Http: &blixardv1.HTTPProbe{Port: 80, Path: path, Status: status}}}
	}
	with := func(h *blixardv1.Health, change func(*blixardv1.Health)) *blixardv1.Health {
		change(h)
		return h
	}
	for i, c := range []struct {
		health *blixardv1.Health
		field  string // the invalid field, or ""
	}{
		{tcp("", 80), ""},
		{tcp("fd00::1", 80), ""},
		{get("/ready?x=1", 204), ""},
		{&blixardv1.Health{Probe: &blixardv1.Health_Process{}}, ""},
		{&blixardv1.Health{}, "spec.health"},
		{tcp("web.example", 80), "spec.health.tcp.host"},
		{tcp("fe80::1%eth0", 80), "spec.health.tcp.host"},
		{tcp("", 0), "spec.health.tcp.port"},
		{tcp("", 65536), "spec.health.tcp.port"},
		{get("ready", 0), "spec.health.http.path"},
		{get("/a b", 0), "spec.health.http.path"},
		{get("/", 99), "spec.health.http.status"},
		{&blixardv1.Health{Probe: &blixardv1.Health_Agent{}}, "spec.health.agent"},
		{with(tcp("", 80), func(h *blixardv1.Health) { h.Interval = blixardv1.Milliseconds(999) }), "spec.health.interval"},
		{with(tcp("", 80), func(h *blixardv1.Health) {
			h.Interval = blixardv1.Milliseconds(1000)
			h.Timeout = blixardv1.Milliseconds(1001)
		}), "spec.health.timeout"},
		{with(tcp("", 80), func(h *blixardv1.Health) { h.Timeout = blixardv1.Milliseconds(99) }), "spec.health.timeout"},
		{with(tcp("", 80), func(h *blixardv1.Health) { h.UnhealthyThreshold = 101 }), "spec.health.unhealthy_threshold"},
		{with(tcp("", 80), func(h *blixardv1.Health) { h.StartPeriod = blixardv1.Milliseconds(1 << 30) }), "spec.health.start_period"},
	} {
		spec := createOp("a", 64, 1).GetCreateVm().Spec
		spec.Health = c.health
		if err := vmspec.ValidateVM("a", spec); err.GetField() != c.field {
			t.Errorf("%d: %v: %v, want %q", i, c.health, err, c.field)
		}
	}
	// A loopback address reaches an image VM only through a forwarded port.
	forward := func(p *blixardv1.PortForward) []*blixardv1.Interface {
		return []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{p}}}
	}
	for i, c := range []struct {
		host     string
		port     uint32
		networks []*blixardv1.Interface
		refused  string
	}{
		{"127.0.0.1", 8080, forward(&blixardv1.PortForward{HostPort: 8080, GuestPort: 80}), ""},
		{"127.0.0.1", 80, forward(&blixardv1.PortForward{HostPort: 8080, GuestPort: 80}), "ProbeReachesHost"},
		{"127.0.0.1", 81, forward(&blixardv1.PortForward{HostPort: 8080, GuestPort: 80}), "ProbeReachesHost"},
		{"127.0.0.1", 8080, forward(&blixardv1.PortForward{HostPort: 8080, GuestPort: 80, Protocol: blixardv1.Protocol_PROTOCOL_UDP}), "ProbeReachesHost"},
		{"127.0.0.1", 8080, forward(&blixardv1.PortForward{HostPort: 8080, GuestPort: 80, Address: "127.0.0.2"}), "ProbeReachesHost"},
		{"127.0.0.2", 8080, forward(&blixardv1.PortForward{HostPort: 8080, GuestPort: 80, Address: "127.0.0.2"}), ""},
		{"::1", 8080, forward(&blixardv1.PortForward{HostPort: 8080, GuestPort: 80}), "ProbeReachesHost"},
		{"0.0.0.0", 80, nil, "ProbeReachesHost"},
		{"10.1.0.5", 80, nil, ""},
	} {
		spec := imageSpec()
		spec.Interfaces = c.networks
		spec.Health = tcp(c.host, c.port)
		err := vmspec.ValidateVM("a", spec)
		if err.GetReason() != c.refused || (err != nil && err.Field != "spec.health.tcp.host") {
			t.Errorf("%d: %v", i, err)
		}
	}
	// Without a named hypervisor, an agent probe selects one that supports the agent.
	agent := imageSpec()
	agent.Health = &blixardv1.Health{Probe: &blixardv1.Health_Agent{Agent: &blixardv1.AgentProbe{}}}
	if err := vmspec.ValidateVM("a", agent); err != nil {
		t.Errorf("agent: %v", err)
	}
	if able := hypervisor.Names(vmspec.Kinds(agent, vmspec.Wanted(agent))); able != "QEMU, cloud-hypervisor or Firecracker" {
		t.Errorf("agent: it may be run by %s", able)
	}
	agent.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	if err := vmspec.ValidateVM("a", agent); err != nil {
		t.Errorf("agent under Firecracker: %v", err)
	}
	s := singleNodeScene(t)
	s.bootHost("n1")
	cmd := createOp("a", 64, 1)
	cmd.GetCreateVm().Spec.Health = with(get("", 0), func(h *blixardv1.Health) { h.Interval = blixardv1.Milliseconds(2000) })
	h := s.request(cmd).GetVm().GetSpec().GetHealth()
	if h.StartPeriodMs() != 30_000 || h.TimeoutMs() != 2000 || h.HealthyThreshold != 1 || h.UnhealthyThreshold != 3 || h.GetHttp().Path != "/" || h.GetHttp().Host != "127.0.0.1" {
		t.Errorf("completed: %v", h)
	}
	// Only a change of health adds an event.
	events := func() (n int) {
		s.Events(0, func(e *logv1.Event) bool {
			if e.Type == "VMUnhealthy" || e.Type == "VMHealthy" {
				n++
			}
			return true
		})
		return n
	}
	const (
		well = logv1.HealthState_HEALTH_STATE_HEALTHY
		ill  = logv1.HealthState_HEALTH_STATE_UNHEALTHY
	)
	for i, state := range []logv1.HealthState{well, ill, ill, well, well} {
		o := observationOf(s.VM("a"), logv1.Phase_PHASE_RUNNING)
		o.Health = state
		s.sendReport("n1", o)
		if want := []int{0, 1, 1, 2, 2}[i]; events() != want || s.VM("a").Status.Health != state {
			t.Errorf("report %d: %d events, %s", i, events(), s.VM("a").Status.Health)
		}
	}
}

// A failure adds one event, and stays in the status after the restart. A crash loop adds one event
// when it begins.
func TestFailureAddsOneEvent(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	s.request(createOp("a", 64, 1))
	count := func(kind string) (n int) {
		s.Events(0, func(e *logv1.Event) bool {
			if e.Type == kind {
				n++
			}
			return true
		})
		return n
	}
	say := func(phase logv1.Phase, attempt, failures uint32) {
		o := observationOf(s.VM("a"), phase)
		o.Attempt = attempt
		o.Failures = failures
		if failed := attempt - 1; failed > 0 {
			o.LastFailure = &logv1.Failure{Attempt: failed, Reason: "Unhealthy", Message: "its health check failed 3 times", ExitCode: 1}
		}
		s.sendReport("n1", o)
	}
	say(logv1.Phase_PHASE_RUNNING, 1, 0)
	if x, _ := s.Explain("a", 0); strings.Contains(x.Summary, "started again") {
		t.Errorf("of one that never failed: %s", x.Summary)
	}
	say(logv1.Phase_PHASE_RUNNING, 2, 1)
	say(logv1.Phase_PHASE_RUNNING, 2, 1)
	if count("VMFailed") != 1 || count("VMCrashLoop") != 0 {
		t.Errorf("%d VMFailed, %d VMCrashLoop", count("VMFailed"), count("VMCrashLoop"))
	}
	if x, _ := s.Explain("a", 0); !strings.Contains(x.Summary, "restarted") || !strings.Contains(x.Summary, "its health check failed 3 times") {
		t.Errorf("explain: %s", x.Summary)
	}
	say(logv1.Phase_PHASE_RUNNING, 3, 2)
	say(logv1.Phase_PHASE_FAILED, 4, 3)
	say(logv1.Phase_PHASE_FAILED, 5, 4)
	if count("VMFailed") != 4 || count("VMCrashLoop") != 1 {
		t.Errorf("%d VMFailed, %d VMCrashLoop", count("VMFailed"), count("VMCrashLoop"))
	}
	if f := s.VM("a").Status.LastFailure; f.Attempt != 4 || f.Time == nil {
		t.Errorf("the last failure is %v", f)
	}
	// A restarted daemon reports no last failure, which must not erase the stored one.
	o := observationOf(s.VM("a"), logv1.Phase_PHASE_RUNNING)
	s.sendReport("n1", o)
	if s.VM("a").Status.LastFailure.GetAttempt() != 4 {
		t.Error("a restart of the daemon forgot why the VM was restarted")
	}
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
