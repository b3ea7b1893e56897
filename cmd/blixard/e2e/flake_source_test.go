package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// These tests show what the commands read of a local flake, and what they send. Package nixflake/eval has the rules.

func TestHostsGetOnlyWhatTheVMOfAFlakeNeeds(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	host := c.machine(c.Node(1))
	dir := c.projectFlake(`blixard.project = "shop"; blixard.vms.web.priority = 3; nixosConfigurations.web = guest { };`, sleepingLines...)
	putFile(t, dir+"/notes.txt", "tracked, and not used")
	c.commit(dir)
	putFile(t, dir+"/secret.key", "untracked")
	hasFile := func(m *nixMachine, name string) bool {
		return len(orPanic(filepath.Glob(filepath.Join(m.dir, "nix/store/*", name)))) > 0
	}

	c.mustPrint([]string{"web new"}, "deploy", "--dry-run", dir)
	c.Must("vm", "create", "one", "--dry-run", "--flake", dir+"#web")
	c.Fails(failure.ExitError, []string{"all files in", "-y"}, "deploy", "--dry-run", "path:"+dir)
	if paths := host.storePaths(); len(paths) > 0 {
		t.Errorf("after the plans, the host has %q", paths)
	}

	// The cache has the result, and the store no longer has the derivation.
	c.client.collectGarbage()
	c.Must("deploy", "-y", dir)
	if hasFile(c.client, "secret.key") || hasFile(host, "secret.key") || hasFile(host, "notes.txt") || anyEvaluates(host.takeCalls()) {
		t.Errorf("a store has a file that it should not, or the host has evaluated; the host has %q", host.storePaths())
	}

	// The other commands find the same system in the cache.
	c.client.takeCalls()
	c.mustPrint([]string{"Nothing to change."}, "deploy", "-y", dir)
	c.Must("vm", "create", "one", "--flake", dir+"#web")
	c.Must("vm", "update", "one", "--flake", dir+"#web")
	putFile(t, dir+"/specs/two.blixard.yaml", "name: two\nflake: {ref: .., attribute: web}")
	c.Must("vm", "create", "--dry-run", "-f", dir+"/specs/two.blixard.yaml")
	c.Fails(failure.ExitUsage, []string{"--allow-path"}, "deploy", "-y", dir+"/specs")
	c.Must("deploy", "-y", dir+"/specs", "--allow-path", dir)
	if slices.ContainsFunc(c.client.takeCalls(), func(call string) bool { return strings.Contains(call, "--apply") }) {
		t.Error("the client has evaluated again")
	}
	if got := c.countStarts("one", "two"); got != "one 1/1, two 1/1" || c.runnerPath("one") != c.runnerPath("web") || c.runnerPath("two") != c.runnerPath("web") {
		t.Errorf("the generations and starts are %s, or the VMs have different systems", got)
	}
	c.Fails(failure.ExitConflict, []string{"nix flake update"}, "vm", "build", "one", "--refresh")
}

func TestBrokenConfigurationIsNoRemovedVM(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	const (
		shop   = `blixard.project = "shop"; nixosConfigurations.web = guest { };`
		mail   = `nixosConfigurations.host.config.microvm.vms.mail.config = guest { };`
		laptop = `nixosConfigurations.laptop = throw "a typo";`
	)
	r := c.Run("deploy", "-y", "--prune", c.projectFlake(shop+mail+laptop, sleepingLines...))
	if r.code != failure.ExitPartial || !strings.Contains(r.err, "Warning: nixosConfigurations.laptop is left out") {
		t.Fatalf("want a partial success with a warning, got %s", r)
	}
	c.mustPrint([]string{"Nothing to change."}, "deploy", "-y", "--skip", "laptop", c.projectFlake(shop+mail+laptop, sleepingLines...))

	brokenHost := c.projectFlake(shop+`nixosConfigurations.host = throw "a typo";`, sleepingLines...)
	c.Fails(failure.ExitError, []string{"mail is defined in nixosConfigurations.host", "a typo", "--skip mail"}, "deploy", "-y", "--prune", brokenHost)
	c.mustPrint([]string{"Nothing to change."}, "deploy", "-y", "--prune", "--skip", "mail", brokenHost)

	mayHaveMoved := c.projectFlake(shop+laptop, sleepingLines...)
	c.Fails(failure.ExitError, []string{"may contain mail"}, "deploy", "-y", "--prune", mayHaveMoved)
	if plan := c.Must("deploy", "--dry-run", mayHaveMoved); strings.Contains(plan, "no longer") {
		t.Errorf("the plan:\n%s", plan)
	}

	c.Must("project", "delete", "-y", c.projectFlake(`blixard.project = "shop"; nixosConfigurations = throw "not needed";`))
	if names := c.Must("vm", "list", "-o", "name"); names != "" {
		t.Errorf("after the deletion: %q", names)
	}
}

func TestDeployTakesTheVMsOfOneHost(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	dir := c.projectFlake(`blixard.project = "shop"; nixosConfigurations = {
		alpha.config.microvm.vms = { dev.config = guest { }; mail.config = guest { }; };
		beta.config.microvm.vms = { dev.config = guest { }; web.config = guest { }; };
	};`, sleepingLines...)

	c.Fails(failure.ExitError, []string{"alpha, beta", "FLAKE#alpha"}, "deploy", "-y", dir)
	c.Must("deploy", "-y", dir+"#beta")
	c.Fails(failure.ExitUsage, []string{"remove #alpha"}, "deploy", "-y", "--prune", dir+"#alpha")
	c.Fails(failure.ExitError, []string{"from the host beta", "--skip dev"}, "deploy", "-y", dir+"#alpha")
	if plan := c.Must("deploy", "-y", "--skip", "dev", dir+"#alpha"); strings.Contains(plan, "no longer") {
		t.Errorf("the plan:\n%s", plan)
	}
	r := c.Run("deploy", "-y", "--prune", dir)
	if !strings.Contains(r.out, "Nothing to change.") || !strings.Contains(r.err, "does not apply nixosConfigurations.alpha.config.microvm.vms.dev") {
		t.Errorf("want no change, and a warning about the other definition; got %s", r)
	}

	// The refusal advises this for a definition that has moved.
	c.Must("vm", "update", "dev", "--flake", dir+"#nixosConfigurations.alpha.config.microvm.vms.dev")
	c.Must("deploy", "--dry-run", dir+"#alpha")
}

func TestRepeatedDeployReplacesLostDerivation(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 1)
	n := c.Node(1)

	// The build fails until the test creates a file.
	permit := filepath.Join(t.TempDir(), "permit")
	dir := c.projectFlake(`nixosConfigurations.web = guest { };`, sleepingLines...)
	putFile(t, dir+"/build.sh", "[ -e "+permit+" ] || exit 1\n"+string(orPanic(os.ReadFile(dir+"/build.sh"))))
	c.commit(dir)
	failed := c.Fails(failure.ExitError, []string{"could not be built", "'blixard logs --build web'"}, "deploy", "-y", dir)
	if strings.Contains(failed.err, "console log") {
		t.Errorf("the deploy has asked for the console of a VM that was never built:\n%s", failed.err)
	}
	c.Must("logs", "--build", "web")

	n.Kill()
	c.machine(n).wipeStore()
	putFile(t, permit, "")
	n.Start().Await()
	c.AwaitReady()
	c.Must("deploy", "-y", dir)

	// A project without a name is found through its flake.
	c.mustPrint([]string{"- running(1) " + dir + "/flake.nix"}, "project", "list")
	c.mustPrint([]string{"Projects: 1 "}, "status")
	c.Must("project", "delete", "-y", dir)
	if names := c.Must("vm", "list", "-o", "name"); names != "" {
		t.Errorf("after the deletion: %q", names)
	}
}
