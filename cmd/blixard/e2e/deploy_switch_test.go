package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// standInSwitch takes the place of the script of nixflake/modules/core/switch.nix. It waits for /run/go, and exits with the code in that file.
const standInSwitch = `#!/bin/sh
[ "$1" = switch ] || { echo "would reload the following units: nginx.service" >&2; exit; }
until [ -s /run/go ]; do sleep 1; done
[ "$(cat /run/go)" = 0 ] || { echo "the guest runs another system"; exit 1; }
echo "blixard-boot: booted []" >/dev/console
`

// standInSwitchFiles returns a root directory with that script, and with this machine's shell, because the test guest has none.
func standInSwitchFiles(t *testing.T) string {
	root := t.TempDir()
	putFile(t, root+"/switch", standInSwitch)
	libraries := regexp.MustCompile(`/\S+\.so[.0-9]*`).FindAllString(string(orPanic(exec.Command("ldd", "/bin/sh").Output())), -1)
	for _, path := range append(libraries, "/bin/sh") {
		putFile(t, root+path, string(orPanic(os.ReadFile(path))))
	}
	return root
}

func reasonIs(reason vocab.VMReason) func(*logv1.VM, string) bool {
	return func(vm *logv1.VM, _ string) bool { return vocab.ReasonOf(vm.GetStatus()) == reason }
}

func TestDeploySwitchesAGuestAcrossADaemonRestart(t *testing.T) {
	t.Parallel()
	lines := bootingLines(t)
	c := startNixCluster(t, 1)
	flake := func(nginx, kernel string) string {
		return c.projectFlake(fmt.Sprintf(`nixosConfigurations.web = guest {
			boot = "booted"; packages = [ "nginx-%s" ]; switchProgram = "/switch";
			microvm = { storeOnDisk = false; kernel = %q; initrdPath = ""; kernelParams = [ ]; %s };
		};`, nginx, kernel, writableVolume), lines...)
	}
	c.Must("deploy", "-y", flake("1.1", "old"))
	c.Must("cp", standInSwitchFiles(t)+"/.", "web:/")

	second := flake("1.2", "old")
	c.mustPrint([]string{"restart, because the kernel changes"}, "deploy", "--dry-run", flake("1.2", "new"))
	c.mustPrint([]string{"nginx 1.1 → 1.2 restart"}, "deploy", "--dry-run", "--reboot", second)
	c.mustPrint([]string{"nginx 1.1 → 1.2 switch", "web gets nginx 1.1 → 1.2", "web will reload nginx.service"}, "deploy", "--dry-run", "--build-here", second)
	c.expectStarts("web 1/1", "web")

	// The next daemon asks the guest again.
	c.Fails(failure.ExitError, []string{"web has not switched within"}, "deploy", "-y", "--boot-timeout", "1s", second)
	c.Await("web", bootTimeout, "switches", reasonIs(vocab.Switching))
	c.Node(1).Kill()
	c.Node(1).Start().Await()
	c.AwaitReady()
	c.AwaitOutput("0", "exec", "web", "sh", "-ec", "echo 0 >/run/go; cat /run/go")
	c.Await("web", bootTimeout, "has switched", reasonIs(vocab.Running))

	c.mustPrint([]string{"web has switched on n1."}, "deploy", "-y", flake("1.3", "old"))
	c.expectStarts("web 3/1", "web")

	// A reboot resolves a switch that has failed.
	c.Must("exec", "web", "sh", "-ec", "echo 1 >/run/go")
	c.mustPrint([]string{"web has not switched", "the guest runs another system", "web has booted on n1."}, "deploy", "-y", flake("1.4", "old"))
	c.expectStarts("web 4/2", "web")
}
