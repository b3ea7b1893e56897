package e2e

import (
	"fmt"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// guestLine returns the output of a flake for a stand-in that reports a boot: see testdata/runner-flake.
func guestLine(name, boot, microvm string) string {
	return fmt.Sprintf("nixosConfigurations.%s = guest { boot = %q; microvm = { %s }; };\n", name, boot, microvm)
}

const writableVolume = `volumes = [ { image = "data.img"; size = 32; fsType = "raw"; } ];`

func (c *Cluster) expectStarts(want string, names ...string) {
	c.t.Helper()
	if got := c.countStarts(names...); got != want {
		c.t.Fatalf("generations and starts: %s, want %s", got, want)
	}
}

func TestDeployRollsBackGuestInEmergencyMode(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	good := c.projectFlake(guestLine("a", "booted", "")+guestLine("b", "booted", ""), sleepingLines...)
	c.mustPrint([]string{"a has booted on n1. b has booted on n1."}, "deploy", "-y", good)

	bad := c.projectFlake(guestLine("a", "emergency", "")+guestLine("b", "emergency", ""), sleepingLines...)
	c.Fails(failure.ExitError, []string{
		"VM a has not booted", "data.mount", "| [FAILED] Failed to mount /data.\n", "| You are in emergency mode.",
		"a was rolled back to its previous spec (generation 1), and has booted on n1.", "b was not restarted, and has its earlier spec again",
	}, "deploy", "-y", bad)
	c.expectStarts("a 3/3, b 3/1", "a", "b")
	c.mustPrint([]string{"a unchanged b unchanged Nothing to change."}, "deploy", "-y", good)
}

func TestDeployKeepsGuestWithDataAndStopsThereAgain(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	flake := func(boot string) string {
		return c.projectFlake(guestLine("db", boot, writableVolume)+guestLine("web", boot, ""), sleepingLines...)
	}
	good := flake("booted")
	bad := flake("emergency")
	c.Must("deploy", "-y", good)
	c.Fails(failure.ExitError, []string{"db was not rolled back", "'blixard vm rollback db --to 1 --now && blixard start db'"}, "deploy", "-y", bad)
	c.mustPrint([]string{"db n1 BootFailed", "failed units: data.mount"}, "vm", "get", "db")
	c.mustPrint([]string{"ago BootFailed - db", "ago Up - web"}, "ps")
	c.mustPrint([]string{"but the guest is in emergency mode"}, "vm", "explain", "db")

	c.Node(1).Kill()
	killed := time.Now()
	c.Node(1).Start().Await()
	c.AwaitReady()
	c.Await("db", time.Minute, "keeps its report under a new daemon", func(v *logv1.VM, _ string) bool {
		return v.GetStatus().GetChangeTime().AsTime().After(killed) && v.Status.Reason == "BootFailed"
	})

	c.Fails(failure.ExitError, []string{"The deploy has stopped at db", "--skip db"}, "deploy", "-y", bad)
	c.expectStarts("db 2/2, web 3/1", "db", "web")
	c.Must("vm", "rollback", "db", "--to", "1", "--now")
	c.Must("deploy", "-y", good)

	// A new VM is checked before any other restarts, whatever its name.
	c.Fails(failure.ExitError, []string{"The deploy has stopped at z", "db was not restarted"}, "deploy", "-y",
		c.projectFlake(guestLine("db", "degraded", writableVolume)+guestLine("z", "emergency", ""), sleepingLines...))
	c.mustPrint([]string{"web has started on n1; its boot was not checked."}, "deploy", "-y", bad, "--only", "web", "--no-boot-check")
}

func TestDeployRemembersFailure(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	flake := func(boot string) string {
		return c.projectFlake(guestLine("db1", boot, writableVolume)+guestLine("db2", boot, writableVolume), sleepingLines...)
	}
	good := flake("booted")
	degraded := flake("degraded")
	c.Must("deploy", "-y", good)
	for _, bad := range []string{degraded, degraded, flake("emergency")} {
		c.Fails(failure.ExitError, []string{"The deploy has stopped at db1", "rollback db1 --to 1 --now"}, "deploy", "-y", bad)
	}
	c.Must("vm", "rollback", "db1", "--to", "1", "--now")
	c.mustPrint([]string{"db1 unchanged db2 unchanged Nothing to change."}, "deploy", "-y", good)
	c.Fails(failure.ExitConflict, []string{"has not booted"}, "vm", "rollback", "db1", "--now")
	c.Fails(failure.ExitError, []string{"units have failed", "grafana.service"}, "vm", "rollback", "db1", "--to", "2", "--now")
}

func TestDeployRejectsGuestThatNeverWasUp(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	flake := func(boot, settings string) string {
		return c.projectFlake(guestLine("a", boot, "")+"blixard.vms.a = {"+settings+"};", sleepingLines...)
	}
	c.Fails(failure.ExitError, []string{"has ended before it has booted"}, "deploy", "-y", flake("ends", `restartPolicy = "on-failure";`))
	if r := c.Fails(failure.ExitError, []string{"emergency mode"}, "deploy", "-y", flake("emergency", "")); strings.Contains(r.err, "rolled back") {
		t.Errorf("the VM returns to a system that never booted: %v", r)
	}
	c.Fails(failure.ExitTimeout, []string{"stopped at a"}, "deploy", "-y", flake("booted", `health.tcp = { host = "127.0.0.1"; port = 1; };`), "--timeout", "30s")
	c.Must("deploy", "-y", flake("booted", ""))
	c.mustPrint([]string{"Nothing to change."}, "deploy", "-y", flake("booted", ""))
}

func TestDeployRollsBackEachKindOfFailedBoot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	flake := func(boot, microvm string) string {
		return c.projectFlake(guestLine("a", boot, microvm), sleepingLines...)
	}
	c.Must("deploy", "-y", flake("booted", ""))
	const back = "a was rolled back to its previous spec"
	// The console has the report of the earlier boot.
	c.Fails(failure.ExitError, []string{"has not booted within 2s", "A start job is running", back}, "deploy", "-y", flake("hangs", ""), "--boot-timeout", "2s")
	c.Fails(failure.ExitTimeout, []string{"A start job is running", back}, "deploy", "-y", flake("hangs", ""), "--timeout", "45s")
	c.Fails(failure.ExitError, []string{"3 times in a row", "| Kernel panic", back}, "deploy", "-y", flake("crashes", ""))
	c.Fails(failure.ExitError, []string{"grafana.service", "--allow-failed-units", back}, "deploy", "-y", flake("degraded", ""))

	c.mustPrint([]string{"failed units: grafana.service", "a n1 Degraded"}, "deploy", "-y", flake("degraded", ""), "--allow-failed-units")
	c.Fails(failure.ExitError, []string{"grafana.service", "was rolled back"}, "deploy", "-y", flake("degraded", "mem = 128;")) // it may be meant as a repair
	if r := c.Run("vm", "rollback", "a", "--now"); r.code != 0 || !strings.Contains(r.err, "still fail: grafana.service") {
		t.Errorf("the rollback ends with %s", r)
	}
}

// After the rollback, a command that gives up on the VM would end its working version.
func TestRefusedDeployDoesNotAdviseToEndTheEarlierVersion(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	c.Must("deploy", "-y", c.projectFlake(guestLine("a", "booted", ""), sleepingLines...))

	otherProgram := orPanic(new(net.ListenConfig).Listen(t.Context(), "tcp4", "127.0.0.1:0"))
	defer otherProgram.Close()
	ports := fmt.Sprintf(`forwardPorts = [ { from = "host"; proto = "tcp"; host = { address = "127.0.0.1"; port = %d; }; guest.port = 80; } ];`,
		otherProgram.Addr().(*net.TCPAddr).Port)

	want := []string{"is in use by", "a was rolled back to its previous spec", "deploy again"}
	r := c.Fails(failure.ExitError, want, "deploy", "-y", c.projectFlake(guestLine("a", "booted", ports), sleepingLines...))
	if strings.Contains(r.err, "blixard vm stop") {
		t.Errorf("the advice would stop the earlier version: %v", r)
	}
}

func TestDeployPlansHostsAndLeavesOutVMs(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 2)
	const shop = `blixard.project = "shop";`
	port := func(name string) string {
		return guestLine(name, "booted", `forwardPorts = [ { from = "host"; proto = "tcp"; host = { address = ""; port = 1; }; guest.port = 1; } ];`)
	}
	// Each of these fits alone.
	c.Fails(failure.ExitConflict, []string{"cannot deploy the VM", "nothing was changed", "port 1/tcp", "--skip"},
		"deploy", "-y", c.projectFlake(shop+port("a")+port("b")+port("c"), sleepingLines...))
	c.Fails(failure.ExitConflict, []string{"zone=moon"}, "deploy", "-y", c.projectFlake(port("a"), sleepingLines...), "--require", "zone=moon", "--dry-run")
	if names := c.Must("vm", "list", "-o", "name"); names != "" {
		t.Fatalf("the refused deploys have created %q", names)
	}

	a := guestLine("a", "booted", "")
	b := guestLine("b", "booted", "")
	old := guestLine("old", "booted", "")
	planned := regexp.MustCompile(`(\w+) +new .* start on (n\d)`).FindAllStringSubmatch(c.Must("deploy", "-y", c.projectFlake(shop+a+b+old, sleepingLines...)), -1)
	if len(planned) != 3 || planned[0][2] == planned[1][2] {
		t.Fatalf("the plan has the hosts %q", planned)
	}
	for _, p := range planned {
		if _, node := c.VM(p[1]); node != p[2] {
			t.Errorf("%s is on %s, and the plan had %s", p[1], node, p[2])
		}
	}

	crosvm := c.projectFlake(shop+a+guestLine("b", "booted", `hypervisor = "crosvm";`), sleepingLines...)
	c.Fails(failure.ExitError, []string{"crosvm", "--skip b"}, "deploy", "-y", crosvm)
	c.Fails(failure.ExitNotFound, []string{`"odl"`}, "deploy", "-y", crosvm, "--skip", "b,odl", "--prune")
	c.Fails(failure.ExitUsage, []string{"--only needs"}, "deploy", "-y", crosvm, "--only", "", "--prune")
	c.mustPrint([]string{"a unchanged b skipped old skipped Nothing to change."}, "deploy", "-y", crosvm, "--only", "a", "--prune")
	c.mustPrint([]string{"Nothing to change."}, "deploy", "-y", crosvm, "--skip", "b", "--skip", "old", "--prune")
	broken := c.projectFlake(shop+a+`nixosConfigurations.host = throw "typo";`, sleepingLines...)
	c.mustPrint([]string{"b skipped old skipped Nothing to change."}, "deploy", "-y", broken, "--skip", "host")
	c.Fails(failure.ExitError, []string{"typo"}, "deploy", "-y", broken, "--only", "b")
	c.Fails(failure.ExitError, []string{"nixosConfigurations.host can't be evaluated"}, "deploy", "-y", broken, "--skip", "host", "--prune")
	c.mustPrint([]string{"b skipped old no longer in the flake delete"}, "deploy", "-y", crosvm, "--skip", "b", "--prune")
	if names := strings.Fields(c.Must("vm", "list", "-o", "name")); strings.Join(names, " ") != "a b" {
		t.Errorf("after --prune: %q", names)
	}
}
