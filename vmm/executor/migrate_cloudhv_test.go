package executor

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
)

// The steps of a migration under cloud-hypervisor before the target has the guest. From "switchover" on, the guest is paused.
var cloudSendSteps = []string{"send", "switchover", "state"}

// The ticks on each host's console are the witness for where the guest has run.
func TestCloudHypervisorMigration(t *testing.T) {
	t.Parallel()
	for _, d := range []struct {
		name  string
		rig   func(*testing.T) rig
		needs []string
	}{
		{"fake", cloudRig, nil},
		{"real", realRig(cloudKind, noJailer), []string{"cloud-hypervisor"}},
		{"fake-runner", asRunner(cloudRig), nil},
		{"real-runner", asRunner(realRig(cloudKind, noJailer)), []string{"cloud-hypervisor"}},
	} {
		for name, story := range map[string]func(*migrationFixture){
			"failures":       testCloudFailures,
			"daemon restart": testCloudDaemonRestart,
		} {
			t.Run(d.name+"/"+name, func(t *testing.T) {
				t.Parallel()
				skipWithoutVMMs(t, d.needs)
				r := newRigFixture(t, d.rig)
				r.startSource()
				story(r)
			})
		}
	}
}

// newRigFixture returns a fixture with two hosts of a rig, whose guest has not started yet.
func newRigFixture(t *testing.T, newRig func(*testing.T) rig) *migrationFixture {
	from := newRig(t)
	to := newRig(t)
	if from.convert != nil { // both hosts start the same runner
		to.convert = from.convert
		to.cfg.Nix = from.cfg.Nix
		user := to.h.nix.User
		to.reopenHost()
		to.h.nix.User = user
	}
	r := connectHosts(t, guestBench{bench: from.bench}, guestBench{bench: to.bench})
	r.a = from.vm(migratingUID, "")
	if from.real { // with nested KVM, a faster guest uses a whole core for its console
		r.a.Spec.GetBoot().Cmdline += " blixard.tick=1s"
	}
	return r
}

// After a cut of the link at each step, the guest continues on the source without a gap. Once the target has confirmed the
// guest, a cut has no effect.
func testCloudFailures(r *migrationFixture) {
	for _, step := range cloudSendSteps {
		target := r.startTarget()
		r.atStep(step, r.cutConns)
		r.startSend()
		r.wantGuestStays("cut at " + step)
		r.removeTarget(target)
	}

	target := r.startTarget()
	r.atStep("switchover", func() { killProcess(r.t, r.to.queryShim(target).VM.PID) })
	r.startSend()
	r.wantGuestStays("the target has died")
	r.removeTarget(target)

	target = r.startTarget()
	r.atStep("loaded", r.cutConns)
	r.startSend()
	if report := r.awaitOutcome(); report.HandedOver == 0 {
		r.t.Fatalf("the guest has stayed: %+v", report.Outgoing)
	}
	r.to.awaitReport("loaded", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded })

	// Neither host runs the guest before the switch, also after restarts of their daemons.
	for range 2 {
		if r.from.doVerb(vmm.Resume, r.source, nil) == nil || r.to.doVerb(vmm.Resume, target, nil) == nil {
			r.t.Error("a guest was resumed before the switch")
		}
		assertNoTicks(r.from)
		assertNoTicks(r.to)
		r.from.reopenHost()
		r.to.reopenHost()
		r.to.awaitReport("loaded", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded })
	}

	r.from.must(vmm.Kill, r.source, nil)
	r.to.must(vmm.TakeOver, target, switchedAssignment(r.a, r.index))
	awaitProgress(r.to)
	r.assertNoGaps()
}

// wantGuestStays waits for the failure of a migration, after which only the source may run the guest.
func (r *migrationFixture) wantGuestStays(when string) (cause string) {
	r.t.Helper()
	report := r.awaitOutcome()
	if !report.Outgoing.Failed || !report.Ready {
		r.t.Fatalf("%s: %+v", when, report)
	}
	r.t.Logf("%s: %s", when, report.Outgoing.Message)

	awaitProgress(r.from)
	if ticks := parseTicks(r.t, r.to.readConsole(migratingUID)); len(ticks) > 0 {
		r.t.Fatalf("%s: the guest has run on the target: %v", when, ticks)
	}
	r.assertNoGaps()
	return report.Outgoing.Message
}

// A source that loses its daemon after the target has loaded the guest continues. The older state on the target
// is then never used: a second attempt fails, and a new target gets the guest.
func testCloudDaemonRestart(r *migrationFixture) {
	target := r.startTarget()
	reached := make(chan struct{})
	closing := r.from.h.ctx.Done()
	r.atStep("loaded", func() {
		close(reached)
		<-closing
	})
	r.startSend()
	<-reached
	r.from.reopenHost()
	r.from.awaitReport("running", r.source, func(p vmm.Report) bool { return p.Ready && !p.Paused && p.HandedOver == 0 })
	r.to.awaitReport("loaded", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded })

	r.startSend()
	r.wantGuestStays("the second attempt")
	r.removeTarget(target)
	r.mustMigrate()
}

func TestCloudHypervisorMigrationNamesItsObstacle(t *testing.T) {
	t.Parallel()
	for cause, change := range map[string]func(*blixardv1.BootImage){
		"the processors differ": func(image *blixardv1.BootImage) { image.Cmdline += " fake.refuse=1" },
		"the disk data, which runs without copies": func(image *blixardv1.BootImage) {
			image.Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 8 << 20}}
		},
	} {
		r := newRigFixture(t, cloudRig)
		change(r.a.Spec.GetBoot())
		r.startSource()
		r.startTarget()
		r.startSend()
		if message := r.wantGuestStays(cause); !strings.Contains(message, cause) {
			t.Errorf("the message lacks %q", cause)
		}
	}
}
