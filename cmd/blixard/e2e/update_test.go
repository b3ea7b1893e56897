package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Updates work the same way for VMs that Nix does not build.
func TestProcessVMUpdatesAndRollsBack(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	said := func(want string) {
		t.Helper()
		c.Eventually(20*time.Second, "it says "+want, func() error {
			if out := c.Must("vm", "logs", "web"); !strings.HasSuffix(out, want+"\n") {
				return failure.Usagef("it said %q", out)
			}
			return nil
		})
	}
	sh := func(word string) []string {
		return []string{"--process", "--", "/bin/sh", "-c", "echo " + word + "; exec sleep 1000"}
	}
	c.Must(append([]string{"vm", "create", "web", "--memory", "64"}, sh("one")...)...)
	said("one")
	if out := c.Must(append([]string{"vm", "update", "web"}, sh("two")...)...); !strings.Contains(out, "takes effect at the next start") {
		t.Errorf("update: %s", out)
	}
	said("one")
	c.Must("vm", "restart", "web")
	said("two")
	c.Must(append([]string{"vm", "update", "web", "--restart"}, sh("three")...)...)
	said("three")
	if out := c.Must("vm", "rollback", "web", "--restart", "-o", "json"); !strings.Contains(out, `"generation": 4`) {
		t.Errorf("rollback: %s", out)
	}
	said("two")
	if out := c.Must("vm", "history", "web", "-o", "name"); out != "4\n3\n1\n" {
		t.Errorf("history: %q", out)
	}

	// Rejections explain the cause and the remedy.
	c.Fails(failure.ExitConflict, []string{"can't run the new spec", "use a smaller spec"}, "vm", "update", "web", "--memory", "1000000")
	c.Fails(failure.ExitUsage, []string{"can't change the kind of a VM"}, "vm", "update", "web", "--flake", "github:me/infra")
	c.Fails(failure.ExitUsage, []string{"spec.prebuild"}, "vm", "update", "web", "--prebuild", "17")
	c.Fails(failure.ExitNotFound, []string{`no VM named "nope"`}, "vm", "update", "nope", "--memory", "64")
	c.Fails(failure.ExitConflict, []string{"is not built by Nix"}, "vm", "build", "web")
	c.Fails(failure.ExitConflict, []string{"nothing is built for the VM web"}, "vm", "logs", "--build", "web")

	// A file has the whole spec.
	file := filepath.Join(t.TempDir(), "web.yaml")
	if err := os.WriteFile(file, []byte("name: web\nmemory_mib: 96\non_update: restart\nprocess: {argv: [/bin/sh, -c, 'echo four; exec sleep 1000']}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Fails(failure.ExitUsage, []string{"describes web, not other alone"}, "vm", "update", "other", "-f", file)
	before, _ := c.VM("web")
	if out := c.Must("vm", "update", "-f", file, "--validate-only", "-o", "json"); !strings.Contains(out, `"memory_bytes": 100663296,`) {
		t.Errorf("--validate-only: %s", out)
	}
	if v, _ := c.VM("web"); v.GetSpecGeneration() != before.GetSpecGeneration() {
		t.Errorf("--validate-only made generation %d of %d", v.GetSpecGeneration(), before.GetSpecGeneration())
	}
	c.Must("vm", "update", "-f", file) // the file has on_update: restart
	said("four")

	// A stopped VM stays stopped, and uses the new spec at its next start.
	c.Must("vm", "stop", "web")
	c.Must(append([]string{"vm", "update", "web"}, sh("five")...)...)
	if v, _ := c.VM("web"); v.GetStatus().GetPhase() != logv1.Phase_PHASE_STOPPED {
		t.Errorf("an update made it %s", recordPhase(v))
	}
	c.Must("vm", "start", "web")
	said("five")
}

func TestUpdateKeepsSpecAsWritten(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Must("vm", "create", "web", "--memory", "64", "--restart", "on-failure", "--label", "app=web", "--process", "--", "/bin/sleep", "1000")
	id, err := c.Client().NewRequestID(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // the retry reads the result of the first attempt
		c.Must("vm", "update", "web", "--label", "env=prod", "--request-id", id)
	}
	spec := c.Must("vm", "get", "web", "--spec")
	if strings.Contains(spec, "vcpus") || !strings.Contains(spec, "env: prod") {
		t.Errorf("the spec has a default, or lacks the new label:\n%s", spec)
	}
	file := filepath.Join(t.TempDir(), "web.yaml")
	if err := os.WriteFile(file, []byte(strings.Replace(spec, "  app: web\n", "", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	if r := c.Run("vm", "update", "-f", file); !strings.Contains(r.err, "removes these labels of web: app=web") {
		t.Errorf("update -f: %+v", r)
	}
	if vm, _ := c.VM("web"); vm.SpecGeneration != 1 || labelText(vm.Tags.Labels) != "env=prod" {
		t.Errorf("generation %d, labels %v", vm.SpecGeneration, vm.Tags.Labels)
	}
}

func TestStartPassesNewDisks(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Must("vm", "create", "web", "--process", "--", "/bin/sleep", "1000")
	if r := c.Run("vm", "start", "web", "--new-disks", "data"); !strings.Contains(r.err, `no missing disk named "data"`) {
		t.Errorf("%+v", r)
	}
}
