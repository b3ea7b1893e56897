package e2e

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// failFastProject has a database that is slow to start, and a web server that ends permanently if it comes too early.
const failFastProject = `x-common: &common
  image: debian:12
  init: true
  mem_limit: 64m
  configs: [serve]
  healthcheck: {test: [CMD, test, -e, /dev/shm/ready], interval: 3s, retries: 2, start_period: 10m}
services:
  db:
    <<: *common
    command: [sh, -c, '(sleep 30; touch /dev/shm/ready) & exec perl /serve']
    ports: ["5432:80"]
    volumes: ["data:/data"]
  web:
    <<: *common
    command: [bash, -c, 'grep ready </dev/tcp/db/80 && touch /dev/shm/ready && exec perl /serve']
    ports: ["8080:80"]
    deploy: {replicas: 2}
    depends_on: {db: {condition: service_healthy}}
volumes: {data: {x-blixard: {size: 64MiB}}}
configs:
  serve:
    content: |
      socket S, 2, 1, 0; bind S, pack("Snx12", 2, 80); listen S, 16;
      while (accept C, S) { print C (-e "/dev/shm/ready" ? "ready" : "busy"); close C }
`

// firstWeek is failFastProject on machines that can lose their power.
type firstWeek struct {
	*database
	dir string
}

func TestComposeProjectSpreadsAndStartsInOrder(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	w := startOnOneMachine(t)
	w.mustPrint([]string{"No service would survive"}, "deploy", w.dir)
	w.checkUnhealthyDatabaseAnswers()

	t.Log("the only machine loses its power")
	w.cutPower(w.Node(1))
	w.powerOn(w.Node(1))
	w.awaitOrderedStart("web-1")

	t.Log("two machines join")
	w.joinOthers()
	boots := w.bootsOfWeb()
	w.mustPrint([]string{"move web-2 live to n", "db survives", "web survives"}, "deploy", w.dir)
	if now := w.bootsOfWeb(); now != boots {
		t.Errorf("the second deploy has restarted web: its boots were %q, and are %q", boots, now)
	}
	w.checkSpread()

	t.Log("the host of db and of a replica is lost")
	lost := w.HostOf("db")
	if w.HostOf("web-1") != lost {
		w.Must("vm", "migrate", "web-1", "--to", lost.Name)
	}
	w.awaitStatus("an in-sync copy", (*blixardv1.VMStatus).GetSurvivesHostLoss)
	w.cutPower(lost)
	w.awaitOrderedStart("web-1")
	w.mustPrint([]string{"No service would survive", "no response from " + lost.Name}, "deploy", w.dir, "--dry-run")

	t.Log("all machines lose their power")
	w.cutPower(slices.DeleteFunc(slices.Clone(w.nodes), func(n *Node) bool { return n == lost })...)
	for _, n := range w.nodes {
		w.powerOn(n)
	}
	w.AwaitReady()
	w.awaitOrderedStart("web-1")
	w.awaitStatus("an in-sync copy", (*blixardv1.VMStatus).GetSurvivesHostLoss)
	w.mustPrint([]string{"web survives"}, "deploy", w.dir, "--yes")
	w.checkSpread()

	t.Log("the project returns from its backup")
	w.enableBackups()
	w.Must("backup", "restore", "shop")
	w.awaitHealthy()
}

func startOnOneMachine(t *testing.T) firstWeek {
	w := firstWeek{database: newDatabaseHosts(t, len(threeHosts)), dir: t.TempDir() + "/shop"}
	w.env = append(w.env, "BLIXARD_TIMEOUT=10m")
	for _, n := range w.nodes {
		n.Flags = append(n.Flags, "--disk", "102400")
	}

	orPanic(0, w.Node(1).Start().Await().Init(testContext(t), resource.Settings(tolerantLease())))
	t.Cleanup(w.explainFailure)
	w.third = w.Node(1)
	w.importImage("debian:12")
	putFile(t, w.dir+"/compose.yaml", failFastProject)
	return w
}

func (w firstWeek) joinOthers() {
	for _, n := range w.nodes[1:] {
		n.Start().Await().Join(w.Node(1))
		admin := &blixardv1.SetUserRoleRequest{Name: "local/" + n.Name, Role: blixardv1.Role_ROLE_ADMIN}
		orPanic(w.Node(1).Local().API.Access.SetUserRole(testContext(w.t), admin))
	}
	w.AwaitReady()
	w.AwaitOutput("survives the loss of 1", "cluster", "status")
}

// checkUnhealthyDatabaseAnswers asks db by its name and at its published port while its health check fails.
func (w firstWeek) checkUnhealthyDatabaseAnswers() {
	w.Must("exec", "db", "rm", "/dev/shm/ready")
	w.AwaitOutput("(unhealthy)", "ps")
	if r := w.Run("exec", "web-1", "bash", "-c", "cat </dev/tcp/db/80"); r.out != "busy" {
		w.t.Errorf("the name of the unhealthy db: %v", r)
	}

	conn, err := w.client.Dial("tcp", nil, netnstest.Address(1)+":5432", time.Minute)
	if err != nil {
		w.t.Errorf("the port of the unhealthy db: %v", err)
		return
	}
	defer conn.Close()
	if answer, err := io.ReadAll(conn); string(answer) != "busy" {
		w.t.Errorf("the port of the unhealthy db answers %q and %v", answer, err)
	}
}

// awaitOrderedStart waits until a replica is shown as waiting for db, and then until the whole project is healthy.
func (w firstWeek) awaitOrderedStart(replica string) {
	w.t.Helper()
	w.Eventually(bootTimeout, replica+" waits for db", func() error {
		shown := w.Run("ps", "-a", "--filter", "name="+replica).out + w.Run("vm", "explain", replica).out
		if strings.Contains(shown, "Exited") {
			w.t.Fatalf("%s has started too early:\n%s", replica, shown)
		}
		if !strings.Contains(shown, "Pending (waiting for shop/db to be healthy)") || !strings.Contains(shown, "the VM is waiting for shop/db") {
			return fmt.Errorf("ps and vm explain show:\n%s", shown)
		}
		w.t.Log(shown)
		return nil
	})
	w.awaitHealthy()
}

func (w firstWeek) awaitHealthy() {
	w.t.Helper()
	for _, name := range []string{"db", "web-1", "web-2"} {
		w.Await(name, bootTimeout, "is healthy", func(vm *logv1.VM, _ string) bool {
			status := vm.GetStatus()
			return status.GetPhase() == logv1.Phase_PHASE_RUNNING && status.Health == logv1.HealthState_HEALTH_STATE_HEALTHY
		})
	}
}

// bootsOfWeb returns a text that changes with each start of a replica's program.
func (w firstWeek) bootsOfWeb() (boots string) {
	for _, name := range []string{"web-1", "web-2"} {
		boots += w.Must("exec", name, "stat", "-c", "%y", "/dev/shm/ready")
	}
	return boots
}

func (w firstWeek) checkSpread() {
	w.t.Helper()
	if w.HostOf("web-1") == w.HostOf("web-2") {
		w.t.Errorf("the replicas share a host:\n%s", w.Must("ps"))
	}
	w.mustPrint([]string{"Nothing to change."}, "deploy", w.dir)
}

func TestVMOfAFlakeWaitsUntilItsDependencyIsStopped(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	const project = `blixard = { project = "shop"; vms.mail.dependsOn.db = "healthy"; };
		nixosConfigurations.db = guest { }; nixosConfigurations.mail = guest { };`
	flake := c.projectFlake(project, sleepingLines...)
	c.Must("deploy", "-y", flake)
	c.mustPrint([]string{"Nothing to change."}, "deploy", "-y", flake)

	// Nothing listens at this port, so db stays without a result of its check.
	probe := &blixardv1.Health{
		Probe:       &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: "127.0.0.1", Port: 1}},
		StartPeriod: blixardv1.Milliseconds(3_600_000),
	}
	update := &blixardv1.UpdateVMRequest{Name: "db", Spec: &blixardv1.VMSpec{Health: probe}, Restart: true}
	orPanic(c.Client().API.VM.UpdateVM(testContext(t), update))
	c.Await("db", bootTimeout, "has the check", runsGeneration(2))

	c.Must("vm", "stop", "mail")
	c.Must("vm", "start", "--no-wait", "mail")
	c.AwaitOutput("waiting for db to be healthy", "vm", "explain", "mail")
	c.Must("vm", "stop", "db")
	c.Await("mail", bootTimeout, "runs", runsGeneration(1))
}

func TestStartsAreRequestedInTheOrderOfDependencies(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	m := newLocal(t).allowProcesses()
	dir := t.TempDir() + "/chain"
	putFile(t, dir+"/chain.blixard.yaml", strings.ReplaceAll(`{name: a, SLEEPS, depends_on: {b: started}}
---
{name: b, SLEEPS, depends_on: {c: started}}
---
{name: c, SLEEPS}`, "SLEEPS", "memory: 32MiB, process: {argv: [/bin/sleep, '10000']}"))
	m.Must("deploy", "-y", dir)

	checkOrder := func(when string) {
		local := m.node.Dial()
		defer local.Close()

		var revisions []uint64
		for _, name := range []string{"c", "b", "a"} {
			runs := &blixardv1.WaitVMRequest{Name: name, Condition: blixardv1.VMCondition_VM_CONDITION_RUNNING}
			revisions = append(revisions, orPanic(local.API.VM.WaitVM(testContext(t), runs)).Revision)
		}
		if !slices.IsSorted(revisions) {
			t.Errorf("%s, the starts of c, b and a have the revisions %v", when, revisions)
		}
	}

	m.Must("stop", "a", "b", "c")
	m.Must("start", "a", "b", "c")
	checkOrder("after start")

	m.Must("node", "stop")
	m.Must("deploy", dir)
	checkOrder("after down")
}
