package vmm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/shim"
)

// The files in testdata feed a Unit with assignments, reports and time, and show its actions and
// status. Rewrite them with go test ./vmm -rewrite.
func TestDialogues(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		talk := &dialogueState{unit: NewUnit("u1"), now: 1000 * second, leases: map[uint32]int64{}, host: shim.Host{ID: "1", Boot: "b", Epoch: 1}}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			return talk.runCommand(t, d)
		})
	})
}

type dialogueState struct {
	unit        *Unit
	now         int64
	ids         uint64
	leases      map[uint32]int64
	host        shim.Host
	report      Report
	last        Action // the newest action that needs a result
	build       Action
	probe       Action
	start       Action
	hostRemoved bool // the host was removed from the cluster
}

func (k *dialogueState) runCommand(t *testing.T, d *datadriven.TestData) string {
	switch d.Cmd {
	case "want":
		k.setAssignment(d)
	case "unwanted":
		k.unit.Want = nil
	case "no-member":
		k.hostRemoved = true
	case "lease":
		var ms, seconds int
		d.ScanArgs(t, "ms", &ms)
		d.ScanArgs(t, "left", &seconds)
		k.leases[uint32(ms)] = k.now + int64(seconds)*second
	case "epoch":
		k.host.Epoch++
		clear(k.leases)
	case "wait":
		var seconds int
		d.ScanArgs(t, "s", &seconds)
		// Second by second, as ticks come; only the last actions are shown.
		var out string
		for range seconds {
			early := k.now+second < k.unit.Due()
			output := k.formatStatus()
			k.now += second
			s := k.planActions()
			if early && (s != "" || k.formatStatus() != output) {
				t.Fatalf("%s: before it was due: %s%s", d.Pos, s, k.formatStatus())
			}
			if s != "" {
				out += fmt.Sprintf("at +%ds ", (k.now-1000*second)/second) + s
			}
		}
		return out + k.formatStatus()
	case "see":
		k.sendReport(t, d)
	case "done":
		err := strings.TrimSpace(d.Input)
		k.unit.Finish(k.now, Done{Action: k.last.ID, UID: "u1", Err: err})
	case "built":
		err := strings.TrimSpace(d.Input)
		k.unit.Finish(k.now, Done{Action: k.build.ID, UID: "u1", Err: err})
	case "probed": // the input is the probe's error
		done := Done{Action: k.probe.ID, UID: "u1", Err: strings.TrimSpace(d.Input)}
		for _, arg := range d.CmdArgs {
			switch arg.Key {
			case "unknown":
				done.Unknown = true
			case "after": // seconds for which this host stalled
				var seconds int64
				fmt.Sscan(arg.Vals[0], &seconds)
				k.now += seconds * second
			}
		}
		k.unit.Finish(k.now, done)
	default:
		t.Fatalf("%s: unknown command %q", d.Pos, d.Cmd)
	}
	return k.planActions() + k.formatStatus()
}

func (k *dialogueState) setAssignment(d *datadriven.TestData) {
	a := &logv1.Assignment{
		Uid: "u1", Name: "web", Incarnation: &logv1.Incarnation{Generation: 1, Index: 7}, Revision: 7,
		Run: true, RunGeneration: 1, Lease: logv1.LeaseClass_LEASE_CLASS_SHORT, LeaseMs: 15000,
		Spec: &blixardv1.VMSpec{StopGrace: blixardv1.Milliseconds(5000), RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS},
	}
	for _, arg := range d.CmdArgs {
		switch arg.Key {
		case "stopped":
			a.Run = false
		case "paused":
			a.Paused = true
		case "memory":
			fmt.Sscan(arg.Vals[0], &a.Spec.MemoryBytes)
			a.Spec.MemoryBytes *= blixardv1.MiB
		case "remove":
			a.Run = false
			a.Remove = true
		case "restart":
			a.RunGeneration = k.unit.Want.GetRunGeneration() + 1
		case "spec":
			fmt.Sscan(arg.Vals[0], &a.SpecGeneration)
		case "renew":
			a.RestartWhenBuilt = true
		case "importing":
			a.Importing = []string{"/srv/var"}
		case "fallback":
			a.Fallback = &logv1.Generation{Spec: a.Spec}
			fmt.Sscan(arg.Vals[0], &a.Fallback.SpecGeneration)
		case "again":
			a.RunGeneration = k.unit.Want.GetRunGeneration()
		case "health":
			a.Spec.Health = &blixardv1.Health{
				Probe: &blixardv1.Health_Agent{Agent: &blixardv1.AgentProbe{}}, StartPeriod: blixardv1.Milliseconds(10_000), Interval: blixardv1.Milliseconds(5_000), Timeout: blixardv1.Milliseconds(2_000),
				HealthyThreshold: 1, UnhealthyThreshold: 2,
			}
		case "never":
			a.Spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
		case "on-failure":
			a.Spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
		case "incarnation":
			fmt.Sscan(arg.Vals[0], &a.Incarnation.Index)
		case "source": // the value is the migration id; attempt 1 moves
			a.Migration = &logv1.MigrationTask{Role: logv1.MigrationRole_MIGRATION_ROLE_SOURCE, Attempt: 1}
			fmt.Sscan(arg.Vals[0], &a.Migration.Id)
		case "send":
			a.Migration.Send = true
		case "target":
			a.Run = false
			a.Migration = &logv1.MigrationTask{Role: logv1.MigrationRole_MIGRATION_ROLE_TARGET}
			fmt.Sscan(arg.Vals[0], &a.Migration.Id)
			a.Incarnation.Index = a.Migration.Id
		case "unbound":
			a.Lease = logv1.LeaseClass_LEASE_CLASS_NONE
			a.LeaseMs = 0
		case "long":
			a.Lease = logv1.LeaseClass_LEASE_CLASS_LONG
			a.LeaseMs = 3600000
		}
	}
	k.unit.Want = a
}

func (k *dialogueState) sendReport(t *testing.T, d *datadriven.TestData) {
	r := k.report
	r.Exit = nil
	for _, arg := range d.CmdArgs {
		switch arg.Key {
		case "started":
			r = Report{
				Instance: k.start.Instance, Liveness: Alive, Lease: k.start.Assignment.Lease, LeaseMs: k.start.Assignment.LeaseMs,
				Epoch: k.start.Host.Epoch, RunGeneration: k.start.Assignment.RunGeneration, SpecGeneration: k.start.Assignment.SpecGeneration,
			}
		case "settled": // a Nix VM has files from its first Build on
			r = Report{Instance: k.build.Instance, Liveness: Down}
			r.Instance.Attempt = 0
		case "rebound":
			r.Lease = k.last.Assignment.Lease
			r.LeaseMs = k.last.Assignment.LeaseMs
			r.Epoch = k.last.Host.Epoch
		case "ready":
			r.Ready = true
		case "booted": // boot memory in MiB, with a balloon
			fmt.Sscan(arg.Vals[0], &r.BootMiB)
			r.MemoryMiB = r.BootMiB
		case "has": // current memory in MiB; 0 is unknown
			fmt.Sscan(arg.Vals[0], &r.MemoryMiB)
		case "orphan":
			r = Report{Instance: shim.Instance{UID: "u1", Generation: 1, Index: 3, Attempt: 4}, Liveness: Alive, Ready: true, RunGeneration: 1}
		case "paused":
			r.Paused = true
			r.DiskFull = false
		case "resumed":
			r.Paused = false
			r.DiskFull = false
		case "down":
			r.Liveness = Down
			r.Ready = false
			r.Paused = false
			r.Incoming = 0
			r.Outgoing = Outgoing{}
		case "absent":
			r = Report{Instance: r.Instance}
		case "opening", "listening", "loaded":
			r.Incoming = map[string]Incoming{"opening": Opening, "listening": Listening, "loaded": Loaded}[arg.Key]
		case "taken-over":
			r.Incoming = 0
		case "sending":
			r.Outgoing = Outgoing{SentBytes: 1}
			fmt.Sscan(arg.Vals[0], &r.Outgoing.Migration)
		case "broken":
			r.Outgoing.Failed = true
			r.Outgoing.Message = "the stream broke"
		case "unsent":
			r.Outgoing = Outgoing{}
		case "handed-over":
			fmt.Sscan(arg.Vals[0], &r.HandedOver)
			r.Outgoing = Outgoing{}
			r.Ready = false
		case "code":
			r.Exit = &Exit{Reason: "Exited", Message: "it ended by itself"}
			fmt.Sscan(arg.Vals[0], &r.Exit.Code)
			if r.Exit.Code != 0 {
				r.Exit.Reason = "Crashed"
			}
		case "lapsed":
			r.Exit = &Exit{Code: 137, Reason: "Lapsed", Message: "its lease ended"}
		case "full":
			r.Paused = true
			r.DiskFull = true
		case "rebooted":
			r.Exit = &Exit{Reason: vocab.Rebooted, Message: "the guest rebooted"}
		case "interrupted":
			r.Exit = &Exit{Code: 1, Reason: "Interrupted", Message: "the daemon ended while it was started"}
		default:
			t.Fatalf("%s: unknown argument %q", d.Pos, arg.Key)
		}
	}
	k.report = r
	k.unit.Observe(k.now, r)
}

func (k *dialogueState) planActions() (out string) {
	next := k.unit.Plan
	if k.hostRemoved {
		next = k.unit.End
	}
	for range 4 {
		a := next(k.now, Context{
			Host:     k.host,
			Deadline: func(ms uint32) int64 { return k.leases[ms] },
			NextID:   func() uint64 { k.ids++; return k.ids },
		})
		if a == nil {
			break
		}
		if a.Verb == Probe {
			k.probe = *a
		} else if a.Verb != Stop && a.Verb != Kill { // those are not waited for
			k.last = *a
		}
		switch a.Verb {
		case Build:
			k.build = *a
		case Start, Receive:
			k.start = *a
		}
		out += fmt.Sprintf("orders %v %v\n", a.Verb, a.Instance)
	}
	return out
}

func (k *dialogueState) formatStatus() string {
	if k.unit.Idle() {
		return "forgotten\n"
	}
	o := k.unit.Observation()
	s := fmt.Sprintf("says %s", strings.TrimPrefix(o.Phase.String(), "PHASE_"))
	if o.Reason != "" {
		s += " " + o.Reason
	}
	if o.Message != "" {
		s += ": " + o.Message
	}
	if o.Health != 0 {
		s += " [" + strings.TrimPrefix(o.Health.String(), "HEALTH_STATE_")
		if o.HealthMessage != "" {
			s += ": " + o.HealthMessage
		}
		s += "]"
	}
	if o.Failures > 0 {
		s += fmt.Sprintf(" (failures %d)", o.Failures)
	}
	if o.BuiltGeneration != 0 || o.SpecGeneration != 0 {
		s += fmt.Sprintf(" (spec %d, built %d)", o.SpecGeneration, o.BuiltGeneration)
	}
	if o.BuildMessage != "" {
		s += " [build: " + o.BuildMessage + "]"
	}
	if o.BootedMemoryMib != 0 {
		s += fmt.Sprintf(" (memory %d of %d)", o.MemoryMib, o.BootedMemoryMib)
	}
	if o.FromTemplate {
		s += " (from a template)"
	}
	if o.MemoryMessage != "" {
		s += " [memory: " + o.MemoryMessage + "]"
	}
	if o.Removed {
		s += " [removed]"
	}
	if m := o.Migration; m != nil {
		s += fmt.Sprintf(" [migration %d: %s]", m.Id, strings.TrimSpace(strings.TrimPrefix(m.Step.String(), "MIGRATION_STEP_")+" "+m.Message))
	}
	return s + " lease " + strings.TrimPrefix(o.Lease.String(), "LEASE_CLASS_") + "\n"
}
