package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/storage/ext4"
	"github.com/blixard/blixard/vmm/testtier"
)

// flakeWithState returns a flake whose VM db has a writable share, a read-only one and an image below ROOT/microvms/data.
func (c *microvmHosts) flakeWithState(version string) (flake, data string) {
	data = c.root + "/microvms/data"
	db := fmt.Sprintf(`nixosConfigurations.db = guest { microvm = {
		shares = [
			{ tag = "var"; proto = "9p"; source = "%[1]s/var"; mountPoint = "/var"; }
			{ tag = "keys"; proto = "9p"; source = "%[1]s/keys"; mountPoint = "/keys"; readOnly = true; } ];
		volumes = [ { image = "%[1]s/raw.img"; size = 1; fsType = "raw"; } ]; }; };`, data)
	return c.projectFlake(db, "boots=no", ": "+version), data
}

func skipUnlessCanImport(t testing.TB) {
	if err := ext4.CheckCanFill(); err != nil {
		t.Skip(err)
	}
}

func (c *microvmHosts) putState() {
	c.put("microvms/data/var/mail", "old mail")
	c.put("microvms/data/keys/key", "secret")
	c.put("microvms/data/raw.img", "raw data"+strings.Repeat("\x00", 1<<20-8))
}

func (c *microvmHosts) wantImported(t *testing.T, image, path, want string) {
	t.Helper()
	if got := c.readImage("db", image, path); got != want {
		t.Errorf("%s in %s has %q, want %q", path, image, got, want)
	}
}

func TestUnshareTurnsSharesAndImagesIntoDisks(t *testing.T) {
	skipUnlessCanImport(t)
	t.Parallel()
	c := startMicrovmHosts(t, 1)
	c.putState()
	flake, data := c.flakeWithState("one")
	deploy := []string{"deploy", "-y", flake}
	c.Must(deploy...)

	// Each refusal comes while the VM still runs.
	user := exec.CommandContext(t.Context(), "sleep", "1000000")
	user.Dir = data + "/var"
	orPanic(0, user.Start())
	c.Fails(failure.ExitConflict, []string{fmt.Sprint("process ", user.Process.Pid)}, "vm", "unshare", "db")
	orPanic(0, user.Process.Kill())
	_ = user.Wait() // returns the signal

	changed, _ := c.flakeWithState("two")
	c.Fails(failure.ExitConflict, []string{"would also change the system", "deploy first"}, "vm", "unshare", "db", "--flake", changed)
	c.Fails(failure.ExitConflict, []string{"read-only"}, "vm", "unshare", "db", data+"/keys")
	c.Fails(failure.ExitUsage, []string{"needs at least"}, "vm", "unshare", "db", data+"/var", "--size", "2MiB")
	c.Must("vm", "unshare", "db", "--dry-run")
	if vm, _ := c.VM("db"); vm.SpecGeneration != 1 || vm.Status.Attempt != 1 {
		t.Fatalf("the VM has changed: %v", vm.Status)
	}

	c.Must("vm", "unshare", "db")
	c.wantImported(t, "imported-var.img", "/mail", "old mail")
	if image := orPanic(os.ReadFile(c.workFile("db", "imported-raw.img"))); !strings.HasPrefix(string(image), "raw data") {
		t.Errorf("the image has %.10q", image)
	}

	// A deploy remembers the choice, also with a larger disk and with a new system.
	c.Must("vm", "unshare", "db", data+"/var", "--size", "2GiB")
	c.Must("vm", "restart", "db")
	c.Must("deploy", flake, "--dry-run", "--exit-code")
	c.put("microvms/data/var/mail", "written on the host")
	c.Must("deploy", "-y", changed)
	c.wantImported(t, "imported-var.img", "/mail", "old mail")

	// The originals return only by name, and the next import is a new copy.
	reuse := []string{"--reuse-original", data + "/var", "--reuse-original", data + "/raw.img"}
	c.Fails(failure.ExitConflict, []string{"out of date", reuse[1], reuse[3]}, "vm", "rollback", "db", "--to", "1", "--now")
	c.Must(append(deploy, reuse...)...)
	if vm, _ := c.VM("db"); len(vm.Spec.GetFlake().Imports) != 2 {
		t.Fatalf("without --only, the VM has lost an import: %v", vm.Spec)
	}
	c.Must(append(append(deploy, "--only", "db"), reuse...)...)
	c.Must("vm", "unshare", "db", data+"/var")
	c.wantImported(t, "imported-var-2.img", "/mail", "written on the host")

	// The record outlives the VM. A link to the original is found by the host.
	c.Must("vm", "delete", "db")
	c.Fails(failure.ExitConflict, []string{"out of date", "--reuse-original " + data + "/var"}, deploy...)
	orPanic(0, os.Symlink(data+"/var", c.root+"/microvms/alias"))
	alias := c.flakeWithShare("microvms/alias")
	c.Fails(failure.ExitError, []string{"out of date", "blixard vm update db --reuse-original"}, "vm", "create", "db", "--flake", alias+"#db")
	c.Must("vm", "update", "db", "--reuse-original", c.root+"/microvms/alias")
}

func TestTakeOverImportsChosenShares(t *testing.T) {
	skipUnlessCanImport(t)
	t.Parallel()
	c := startMicrovmHosts(t, 2)
	c.put("microvms/db/key", "of preStart")
	c.put("microvms/db/var/mail", "monday")
	share := c.root + "/microvms/db/var"
	deploy := []string{"deploy", "-y", c.flakeWithShare("microvms/db/var"), "--take-over", "n2:" + c.root + "/microvms", "--unshare", share}

	c.Fails(failure.ExitNotFound, []string{"no selected VM has"}, append(deploy, "--unshare", "/srv/typo")...)
	c.put("n2/microvm@db.service", "ActiveState=active\n")
	c.Fails(failure.ExitError, []string{"microvm@db.service is active"}, deploy...)
	c.put("microvms/db/var/mail", "tuesday")
	c.put("n2/microvm@db.service", "ActiveState=inactive\n")
	c.Must(deploy...)

	c.wantImported(t, "imported-var.img", "/mail", "tuesday")
	if !fileExists(c.workFile("db", "key")) || fileExists(c.workFile("db", "var")) {
		t.Error("the VM's directory must have the other files of the original, and not the imported share")
	}
	c.Must(append(deploy, "--dry-run", "--exit-code")...)

	// Nothing ties the VM to its host any more.
	c.Must("vm", "migrate", "db", "--offline", "--to", "n1")
	c.wantImported(t, "imported-var.img", "/mail", "tuesday")

	c.Must("vm", "delete", "db")
	c.Fails(failure.ExitConflict, []string{"out of date", "--reuse-original " + share}, deploy...)
	c.Must(append(deploy, "--reuse-original", share, "--reuse-original", filepath.Dir(share))...)
}

func TestFailedImportReturnsToTheShares(t *testing.T) {
	skipUnlessCanImport(t)
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startMicrovmHosts(t, 1)
	c.put("microvms/data/var/mail", "monday")
	c.Must("deploy", "-y", c.flakeWithShare("microvms/data/var"))

	// Only the copy finds this fault.
	c.put("microvms/data/var/lost+found", "")
	c.Fails(failure.ExitError, []string{"lost+found", "runs with its shares as before", "repeat the command"}, "vm", "unshare", "db")
	orPanic(0, os.Remove(c.root+"/microvms/data/var/lost+found"))

	// The daemon ends during the next attempt, which no client waits for.
	c.put("microvms/data/var/mail", "tuesday")
	c.Must("vm", "unshare", "db", "--no-wait")
	c.Node(1).Kill()
	c.Node(1).Start()
	c.Must("vm", "unshare", "db", c.root+"/microvms/data/var")
	c.Must("vm", "start", "db")
	c.wantImported(t, "imported-var.img", "/mail", "tuesday")
}

func TestUnshareOfARelativeShare(t *testing.T) {
	skipUnlessCanImport(t)
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startMicrovmHosts(t, 1)
	const db = `nixosConfigurations.db = guest { microvm.shares = [ { tag = "var"; proto = "9p"; source = "var"; mountPoint = "/var"; } ]; };`
	c.Must("deploy", "-y", c.projectFlake(db, "boots=no"))
	orPanic(0, os.WriteFile(c.workFile("db", "var/mail"), []byte("mail"), 0o600))

	c.Must("vm", "unshare", "db")
	c.wantImported(t, "imported-var.img", "/mail", "mail")
	c.Fails(failure.ExitConflict, []string{"--reuse-original var"}, "vm", "rollback", "db", "--now")
}

func TestGuestKeepsItsFilesThroughUnshareAndAMove(t *testing.T) {
	skipUnlessCanImport(t)
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startMicrovmHosts(t, 3)
	c.put("microvms/data/var/old", "from the host")
	db := fmt.Sprintf(`nixosConfigurations.db = guest { microvm.shares = [
		{ tag = "var"; proto = "virtiofs"; source = "%s/microvms/data/var"; mountPoint = "/var"; } ]; };`, c.root)
	flake := c.projectFlake(db, append(bootingLines(t), virtiofsdLine(t))...)
	c.Must("vm", "create", "db", "--flake", flake+"#db", "--liveness", "agent")
	c.put("new", "from the guest")
	c.Must("cp", c.root+"/new", "db:/var/new")

	c.Must("vm", "unshare", "db")
	c.Must("vm", "update", "db", "--copies", "2", "--now")
	orPanic(0, os.RemoveAll(c.root+"/microvms/data"))
	c.Must("vm", "migrate", "db", "--offline")

	for name, want := range map[string]string{"old": "from the host", "new": "from the guest"} {
		if got := c.Must("exec", "db", "cat", "/var/"+name); strings.TrimSpace(got) != want {
			t.Errorf("/var/%s has %q, want %q", name, got, want)
		}
	}
}
