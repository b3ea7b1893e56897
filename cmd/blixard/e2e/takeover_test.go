package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/testtier"
)

// microvmHosts is a cluster whose machines also have VMs of microvm.nix's host module, in ROOT/microvms.
// The systemctl of a node prints ROOT/NODE/SERVICE, and a service without that file is inactive.
type microvmHosts struct {
	*nixCluster
	root string
}

func startMicrovmHosts(t *testing.T, nodes int) *microvmHosts {
	c := &microvmHosts{root: t.TempDir()}
	orPanic(0, os.Mkdir(c.root+"/microvms", 0o755))
	c.put("bin/systemctl", "#!/bin/sh\nshift 2\nfor unit; do cat \"$SERVICES/$unit\" || echo ActiveState=inactive; echo; done\n")

	c.nixCluster = startNixCluster(t, nodes, func(o *options) {
		flags := o.flags
		change := o.change
		o.flags = func(i int) []string { return append(flags(i), "--allow-path", c.root+"/microvms") }
		o.change = func(i int, n *Node) {
			change(i, n)
			n.Env = append(n.Env, "PATH="+c.root+"/bin:"+os.Getenv("PATH"), "SERVICES="+c.root+"/"+n.Name)
		}
	})
	return c
}

func (c *microvmHosts) put(name, content string) {
	orPanic(0, durable.WriteFileWithParents(filepath.Join(c.root, name), []byte(content), 0o755))
}

// flakeWithShare returns a flake with the VM db, whose only state is in a directory below ROOT.
func (c *microvmHosts) flakeWithShare(name string) string {
	const db = `nixosConfigurations.db = guest { microvm.shares = [
		{ tag = "data"; proto = "9p"; source = %q; mountPoint = "/var"; } ]; };`
	return c.projectFlake(fmt.Sprintf(db, filepath.Join(c.root, name)), "boots=no")
}

func TestTakeOverOfVMWithOnlyShares(t *testing.T) {
	t.Parallel()
	c := startMicrovmHosts(t, 2)
	c.put("microvms/db/key", "of preStart")
	deploy := []string{"deploy", "-y", c.flakeWithShare("microvms/db/var"), "--take-over", "n2:" + c.root + "/microvms"}

	c.put("n2/microvm@db.service", "ActiveState=active\n")
	c.Fails(failure.ExitError, []string{"microvm@db.service is active"}, deploy...)
	c.put("n2/microvm@db.service", "ActiveState=inactive\n")
	c.Fails(failure.ExitError, []string{"microvms/db/var is missing"}, deploy...)
	c.put("microvms/db/var/mail", "old mail")
	c.Must(deploy...)

	if host := c.HostOf("db"); host != c.Node(2) {
		t.Errorf("the VM runs on %s", host.Name)
	}
	if !fileExists(c.workFile("db", "key")) {
		t.Error("the VM lacks a file of its directory")
	}
	if fileExists(c.workFile("db", "var")) {
		t.Error("the share was copied, although the VM uses it in place")
	}

	// A rebuild of the host can bring the service back.
	c.Must("vm", "stop", "db")
	c.put("n2/microvm@db.service", "ActiveState=active\n")
	refusal := []string{"microvm@db.service is active", "next:    stop it with 'systemctl stop"}
	c.Fails(failure.ExitError, refusal, "vm", "start", "db")
}

func TestTakeOverOfVMWithoutState(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startMicrovmHosts(t, 2)
	flake := c.projectFlake("nixosConfigurations.db = guest { };", "boots=no")
	deploy := []string{"deploy", "-y", flake, "--take-over", "n2:" + c.root + "/microvms"}
	c.Fails(failure.ExitError, []string{"microvms/db", "blixard vm delete db"}, deploy...)

	// A user has started the runner without its service. The service keeps the host's retries away until then.
	c.put("n2/microvm@db.service", "ActiveState=active\n")
	c.put("microvms/db/flake", "/etc/nixos")
	original := exec.CommandContext(t.Context(), "sleep", "1000000")
	original.Args[0] = "microvm@db"
	original.Dir = c.root + "/microvms/db"
	orPanic(0, original.Start())
	c.put("n2/microvm@db.service", "ActiveState=inactive\n")
	c.Fails(failure.ExitError, []string{fmt.Sprint("process ", original.Process.Pid)}, deploy...)

	orPanic(0, original.Process.Kill())
	_ = original.Wait() // returns the signal
	c.Must(deploy...)
	if host := c.HostOf("db"); host != c.Node(2) {
		t.Errorf("the VM runs on %s", host.Name)
	}

	// Nothing ties the VM to its host any more.
	c.Must("vm", "migrate", "db", "--offline", "--to", "n1")
}

func TestDeployWithoutTakeOverDoesNotStartBesideTheService(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startMicrovmHosts(t, 1)
	c.put("microvms/db/var/mail", "old mail")
	c.put("n1/microvm@db.service", "ActiveState=active\n")
	c.Fails(failure.ExitError, []string{"microvm@db.service is active"}, "deploy", "-y", c.flakeWithShare("microvms/db/var"))
}

func TestTakeOverDoesNotStartFromAnOutdatedCopy(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startMicrovmHosts(t, 1)
	c.put("microvms/db/var.img", "monday")
	listener := orPanic(net.Listen("tcp", "127.0.0.1:0"))
	port := fmt.Sprint(listener.Addr().(*net.TCPAddr).Port)
	db := `nixosConfigurations.db = guest { microvm = { volumes = [ { image = "var.img"; size = 1; fsType = "raw"; } ];
		forwardPorts = [ { from = "host"; proto = "tcp"; host = { address = "127.0.0.1"; port = ` + port + `; }; guest.port = 80; } ]; }; };`
	deploy := []string{"deploy", "-y", c.projectFlake(db, "boots=no"), "--take-over", "n1:" + c.root + "/microvms"}

	// The first start fails after the copy, so the user runs the original for another day.
	c.Fails(failure.ExitError, []string{port}, deploy...)
	c.put("microvms/db/var.img", "tuesday")
	orPanic(0, listener.Close())
	c.Fails(failure.ExitError, []string{"has changed since", "blixard vm delete db"}, deploy...)

	c.Must("vm", "delete", "db")
	c.Must(deploy...)
	if image := orPanic(os.ReadFile(c.workFile("db", "var.img"))); !strings.HasPrefix(string(image), "tuesday") {
		t.Errorf("the disk has %.10q", image)
	}
}

func TestTakeOverIsGuardedUntilTheGuestHasBooted(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startMicrovmHosts(t, 1)
	deployThat := func(boot string) []string {
		db := `nixosConfigurations.db = guest { boot = "` + boot + `";
			microvm.shares = [ { tag = "data"; proto = "9p"; source = "var"; mountPoint = "/var"; } ]; };`
		flake := c.projectFlake(db, "boots=no")
		return []string{"deploy", "-y", flake, "--take-over", "n1:" + c.root + "/microvms"}
	}

	c.put("microvms/db/flake", "/etc/nixos")
	c.Fails(failure.ExitError, []string{"microvms/db/var is missing"}, deployThat("emergency")...)
	c.put("microvms/db/var/mail", "monday")
	c.Fails(failure.ExitError, []string{"data.mount"}, deployThat("emergency")...)
	c.put("microvms/db/var/mail", "tuesday")
	reuse := []string{"--reuse-original", c.root + "/microvms/db"}
	c.Fails(failure.ExitError, []string{"has changed since", strings.Join(reuse, " ")}, deployThat("booted")...)

	// After a boot, the original no longer matters.
	c.Must("vm", "delete", "db")
	c.Must(append(deployThat("booted"), reuse...)...)
	c.put("microvms/db/var/mail", "wednesday")
	c.Must("vm", "restart", "db")
}

// The runner appends a line to its disk at each start.
func TestTakenOverDirectorySurvivesMoveDrainAndLoss(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startMicrovmHosts(t, 3)
	c.put("microvms/db/data.img", "original\n")
	const db = `nixosConfigurations.db = guest { microvm = {
		volumes = [ { image = "data.img"; autoCreate = false; } { image = "var.img"; size = 1; fsType = "raw"; } ]; }; };`
	c.put("microvms/db/var.img", "a volume of its own")
	deploy := []string{"deploy", "-y", c.projectFlake(db, "boots=no", "marks=yes"), "--take-over", "n2:" + c.root + "/microvms"}
	c.put("n2/microvm@db.service", "ActiveState=active\n")
	c.Fails(failure.ExitError, []string{"microvm@db.service is active"}, deploy...)
	c.put("n2/microvm@db.service", "ActiveState=inactive\n")
	c.Must(deploy...)

	vm, _ := c.VM("db")
	written := "original\n"
	expectData := func(n *Node) {
		t.Helper()
		c.Eventually(time.Minute, "the VM adds to its old data on "+n.Name, func() error {
			b, err := os.ReadFile(filepath.Join(n.DataDir, "host", "vms", vm.Uid, "vm", "data.img"))
			if added, kept := strings.CutPrefix(string(b), written); !kept || added == "" {
				return fmt.Errorf("the disk has %q, and had %q (%v)", b, written, err)
			}
			written = string(b)
			return nil
		})
		if b, err := os.ReadFile(c.workFile("db", "var.img")); !strings.HasPrefix(string(b), "a volume of its own") {
			t.Errorf("var.img has %.30q: %v", b, err)
		}
	}
	expectData(c.Node(2))
	c.Must("vm", "migrate", "db", "--offline", "--to", "n3")
	expectData(c.Node(3))
	if left := c.Must("disk", "list", "--orphaned", "-o", "name"); left != "" || fileExists(filepath.Join(c.Node(2).DataDir, "host", "vms", vm.Uid)) {
		t.Errorf("n2 still has files of the VM; orphaned: %q", left)
	}
	c.Must("node", "drain", "--yes", "n3", "--stop-local")
	c.Must("node", "uncordon", "n3")
	expectData(c.Node(3))
	c.Node(3).Lose()
	c.Node(3).Start().Await()
	expectData(c.Node(3))
	if b, _ := os.ReadFile(c.root + "/microvms/db/data.img"); string(b) != "original\n" {
		t.Errorf("the original has changed: %q", b)
	}
}
