package e2e

import (
	"archive/tar"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// mustPrint runs a command, and looks for phrases in its output, with any spacing.
func (c *Cluster) mustPrint(phrases []string, args ...string) {
	c.t.Helper()
	out := c.Must(args...)
	c.t.Logf("blixard %s\n%s", strings.Join(args, " "), out)
	for _, phrase := range phrases {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), phrase) {
			c.t.Errorf("%v does not print %q", args, phrase)
		}
	}
}

// countStarts returns "NAME GENERATION/STARTS" for VMs.
func (c *Cluster) countStarts(names ...string) string {
	var list []string
	for _, name := range names {
		vm, _ := c.VM(name)
		list = append(list, fmt.Sprintf("%s %d/%d", name, vm.GetSpecGeneration(), vm.GetStatus().GetAttempt()))
	}
	return strings.Join(list, ", ")
}

func TestDeployChangesOnlyWhatTheFlakeChanges(t *testing.T) {
	t.Parallel()
	c := startNixCluster(t, 3)
	const (
		shop = `blixard = { project = "shop"; vms.db = { priority = 7; restartPolicy = "on-failure"; }; }; nixosConfigurations.laptop.config = { };`
		db   = `nixosConfigurations.db = guest { microvm = { mem = 96; vcpu = 2; volumes = [ { image = "data.img"; size = 32; fsType = "raw"; } ]; }; };`
		mail = `nixosConfigurations.host.config.microvm.vms.mail.config = guest { packages = [ "nginx-1.28.0" "zlib-1.3" ]; };`
		old  = `nixosConfigurations.old = guest { };`
	)
	expectStarts := func(want string) {
		t.Helper()
		if got := c.countStarts("db", "mail", "manual"); got != want {
			t.Fatalf("generations and starts: %s, want %s", got, want)
		}
	}
	first := c.projectFlake(shop+db+mail+old, sleepingLines...)
	c.Fails(failure.ExitUsage, []string{"the flake sets microvm.mem to 192, and the spec has 64"}, "vm", "create", "manual", "--flake", first+"#mail", "--memory", "64")
	c.Must("vm", "create", "manual", "--no-wait", "--flake", first+"#mail")
	c.mustPrint([]string{"db new 2 vCPU, 96 MiB RAM", "mail new 1 vCPU, 192 MiB RAM start on n", "its boot can't be checked"}, "deploy", "-y", first)
	c.Await("manual", time.Minute, "runs", runsGeneration(1))
	if vm, _ := c.VM("db"); vm.Placement.MemoryMib != 96 || vm.Placement.Vcpus != 2 || vm.Spec.Priority != 7 || vm.Spec.RestartPolicy.String() != "RESTART_POLICY_ON_FAILURE" {
		t.Errorf("db has %v with %v", vm.Placement, vm.Spec)
	}
	created, _ := c.VM("db")
	c.mustPrint([]string{"32Mi"}, "volume", "get", created.Volumes[0].Volume)
	c.mustPrint([]string{"db unchanged mail unchanged old unchanged Nothing to change."}, "deploy", "-y", first)
	expectStarts("db 1/1, mail 1/1, manual 1/1")

	newMail := strings.Replace(mail, `"nginx-1.28.0"`, `"nginx-1.28.1" "curl-8.1"`, 1)
	second := c.projectFlake(shop+db+newMail, sleepingLines...)
	c.mustPrint([]string{"db unchanged mail changed nginx 1.28.0 → 1.28.1 restart, because", "old no longer in the flake kept; --prune deletes it"}, "deploy", "-y", second)
	expectStarts("db 1/1, mail 2/2, manual 1/1")
	c.mustPrint([]string{"GENERATION 2 curl - 8.1 nginx 1.28.0 1.28.1 Runners:"}, "vm", "diff", "mail")
	c.Fails(failure.ExitNotFound, []string{"no spec with the generation 9"}, "vm", "diff", "mail", "9")

	other := c.projectFlake(old, sleepingLines...)
	c.Fails(failure.ExitUsage, []string{"--prune needs a name"}, "deploy", "-y", other, "--prune")
	c.Fails(failure.ExitConflict, []string{"old belongs to the project shop"}, "deploy", "-y", other, "--project", "blog")
	c.Fails(failure.ExitConflict, []string{"no deploy has created it"}, "deploy", "-y", c.projectFlake(`nixosConfigurations.manual = guest { };`))
	c.mustPrint([]string{"Nothing to change."}, "deploy", "-y", "--prune", c.projectFlake(`blixard.project = "blog";`))

	// One failed build keeps all VMs as they are, also the one to be pruned.
	broken := c.projectFlake(shop+strings.Replace(db, "96", "128", 1)+strings.Replace(mail, "zlib", "broken", 1), sleepingLines...)
	c.Fails(failure.ExitError, []string{
		"could not be built", "db was not restarted, and has its earlier spec again",
		"deploy again; 'blixard logs --build mail' shows the build log; --skip mail deploys the others",
	}, "deploy", "-y", broken, "--prune")
	c.mustPrint([]string{"db unchanged mail unchanged old no longer in the flake delete"}, "deploy", "-y", second, "--prune")
	expectStarts("db 3/1, mail 4/2, manual 1/1")
	if names := c.Must("vm", "list", "-o", "name"); names != "db\nmail\nmanual\n" {
		t.Errorf("after --prune: %q", names)
	}

	c.Must("deploy", "-y", c.projectFlake(shop+strings.Replace(db, "96", "128", 1)+mail, sleepingLines...))
	state := orPanic(stateOf(testContext(t), c.Client()))
	var requested time.Time
	state.Events(0, func(e *logv1.Event) bool {
		if e.Type == "VMRestartRequested" && e.Vm == "mail" {
			requested = time.Unix(0, e.WallTime)
		}
		return true
	})
	if running := state.VM("db").Status.ChangeTime.AsTime(); requested.Before(running) {
		t.Errorf("mail was restarted at %v, and db has run only since %v", requested, running)
	}
}

func TestDeployLocksRemoteFlakesAndUploadsLocalBuilds(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	const web = `nixosConfigurations.web = guest { packages = [ "nginx-1.28.0" ]; };`
	remote := t.TempDir() // has a directory for each archive
	orPanic(0, os.CopyFS(remote+"/flake.tar/source", os.DirFS(c.projectFlake(web, sleepingLines...))))
	orPanic(0, os.RemoveAll(remote+"/flake.tar/source/.git")) // Nix refuses an archive with one
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		archive := tar.NewWriter(w)
		_ = errors.Join(archive.AddFS(os.DirFS(remote+r.URL.Path)), archive.Close()) // Nix reports a broken archive
	}))
	defer server.Close()
	n := c.Node(1)
	address := server.Listener.Addr().String()
	if !slices.Contains(n.Env, "BLIXARD_ALLOW_INPUTS=any") {
		c.Fails(failure.ExitError, []string{"--allow-input " + address}, "deploy", "-y", server.URL+"/flake.tar")
		n.Kill()
		n.Flags = append(n.Flags, "--allow-input", address, "--allow-input", filepath.Dir(c.nixPrograms))
		n.Start().Await()
		c.AwaitReady()

		// The client creates the lock file, for which the test lets it read the keys of the host.
		thief := remote + "/thief.tar/source"
		putFile(t, thief+"/flake.nix", `{ inputs.tls = { url = "path:`+n.DataDir+`/tls"; flake = false; };
			outputs = { tls, ... }: throw (builtins.readFile "${tls}/key.pem"); }`)
		c.client.run("nix", "flake", "lock", "path:"+thief)
		c.Fails(failure.ExitError, []string{"--allow-input PATH", "Permission denied"}, "deploy", "-y", server.URL+"/thief.tar")
	}
	c.Must("node", "label", "n1", "zone=a")
	c.Must("deploy", "-y", server.URL+"/flake.tar", "--require", "zone=a")
	if vm, _ := c.VM("web"); !strings.Contains(vm.Spec.GetFlake().GetRef(), "narHash=") || vm.Spec.Require["zone"] != "a" {
		t.Errorf("the spec: %v", vm.Spec)
	}

	c.takeCalls(c.Node(1))
	local := c.projectFlake(strings.Replace(web, "1.28.0", "1.28.1", 1), sleepingLines...)
	c.Fails(failure.ExitConflict, []string{"may be another flake", "--only web"}, "deploy", "-y", local, "--build-here")
	for _, want := range []string{"nginx 1.28.0 → 1.28.1", "Nothing to change."} {
		c.mustPrint([]string{want}, "deploy", "-y", local, "--build-here", "--only", "web")
	}
	if calls := c.takeCalls(c.Node(1)); !onlyCopies(calls) || !slices.Contains(calls, "nix-store --import") {
		t.Errorf("the host has run %q", calls)
	}
	c.Await("web", time.Minute, "runs the uploaded build", runsGeneration(2))
	c.mustPrint([]string{"nginx 1.28.0 1.28.1"}, "vm", "diff", "web")
}
