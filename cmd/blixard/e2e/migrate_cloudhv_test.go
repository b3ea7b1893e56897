package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
	"github.com/blixard/blixard/vmm/testtier"
)

// These tests use the real hypervisors if BLIXARD_VMMS names their directory, and otherwise the fakes.

func hasRealVMMs() bool { return os.Getenv("BLIXARD_VMMS") != "" }

// startVMMCluster starts three hosts with a hypervisor that needs KVM. create returns the command for the VM roamer,
// which counts on a disk.
func startVMMCluster(t *testing.T, program string, change ...func(*options)) (c *Cluster, create func(more ...string) []string) {
	if os.Geteuid() != 0 || !fileExists(fusedisk.Device) || !fileExists("/dev/kvm") {
		t.Skip("copies under this hypervisor need root, /dev/fuse and /dev/kvm")
	}
	_, initrd := guestFiles(t)
	t.Parallel()

	dir := os.Getenv("BLIXARD_VMMS")
	if !hasRealVMMs() {
		dir = installFake(t, program)
	}
	c = startCluster(t, 3, append(change, func(o *options) {
		if hasRealVMMs() { // three daemons on a machine of the lab stall for longer than the usual leases
			o.settings = &logv1.Settings{LeaseMs: 30_000, RenewMs: 3000}
		}
		o.change = func(_ int, n *Node) {
			n.Env = append(n.Env, "PATH="+dir+":"+os.Getenv("PATH"))
			n.Flags = append(n.Flags, "--kvm", "yes")
		}
	})...)

	c.commandLimit = 10 * time.Minute // for a machine of the lab
	kernel := filepath.Join(testtier.CacheDir(), "vmlinuz")
	load := "blixard.tick=1s" // with nested KVM, a busier guest leaves no CPU time for the daemons
	if !hasRealVMMs() {
		c.commandLimit = 0
		load = "blixard.work=64 blixard.tick=" + roamTick.String()
		kernel = filepath.Join(c.dir, "kernel")
		putFile(t, kernel, "\x7fELF of a fake guest")
	}
	c.Must("--timeout", "10m", "image", "upload", kernel, "kernel")
	c.Must("--timeout", "10m", "image", "upload", initrd, "guest")
	return c, func(more ...string) []string {
		return append([]string{
			"--timeout", "10m", "vm", "create", "roamer", "--hypervisor", program, "--memory", "128",
			"--kernel", "kernel", "--initrd", "guest", "--disk", roamDisk, "--cmdline", "blixard.count=data " + load,
		}, more...)
	}
}

// installFake returns a directory with a fake hypervisor, which the user of a VM can execute.
func installFake(t *testing.T, program string) string {
	dir := orPanic(os.MkdirTemp("", "blixard-fake-"))
	t.Cleanup(func() { os.RemoveAll(dir) })
	orPanic(0, os.Chmod(dir, 0o755))
	orPanic(0, exec.Command("cp", orPanic(os.Executable()), filepath.Join(dir, program)).Run())
	return dir
}

// checkGuestIsIntact fails if the guest has reported an error of its memory or disk.
func (r *roamer) checkGuestIsIntact() {
	r.t.Helper()
	for line := range strings.Lines(r.consoleOutput()) {
		if strings.Contains(line, "memory was lost") || strings.Contains(line, "error: disk") {
			r.t.Fatal(line)
		}
	}
	r.checkNoLostWrites()
}

// A guest with copies moves to its mirror and to a third host. It keeps its memory, its data, and, if it is real, its
// TCP connection.
func TestCloudHypervisorGuestMovesLive(t *testing.T) {
	c, create := startVMMCluster(t, fakevmm.CloudHypervisor)
	subnet := freeSubnet(t, "10.216")
	c.Must("network", "create", "lan", subnet+".0/24", "--bridge", "bb"+subnet)
	c.Must(create("--network", "lan", "--copies", "2")...)

	r := watchRoamer(c)
	first := r.HostOf("roamer")
	mirror := r.awaitCopy()
	third := c.nodes[slices.IndexFunc(c.nodes, func(n *Node) bool { return n != first && n != mirror })]
	r.awaitCounting(first.Name)
	boots := strings.Count(r.consoleOutput(), "has counted to")
	var client *talker
	if hasRealVMMs() {
		client = talkTo(t, subnet+".2:7")
	}

	for _, to := range []*Node{mirror, third} {
		begin := time.Now()
		move := r.migrateTo(to.Name)
		if move.GetState() != logv1.MigrationState_MIGRATION_STATE_DONE {
			t.Fatalf("the move to %s: %v", to.Name, move)
		}
		r.awaitCounting(to.Name)
		vm, _ := c.VM("roamer")
		t.Logf("moved to %s in %s; paused for %d ms, of which %d before the hand-over",
			to.Name, time.Since(begin).Round(time.Millisecond), vm.Migration.DowntimeMs, move.PausedMs)
		if client != nil {
			r.awaitEchoes(client)
		}
	}

	if now := strings.Count(r.consoleOutput(), "has counted to"); now != boots {
		t.Errorf("the guest was restarted %d times", now-boots)
	}
	r.checkGuestIsIntact()

	// The disk has three copies after the move. A session that ends before one of them is dropped may keep its activity log.
	c.Eventually(time.Minute, "the surplus copy is deleted", func() error {
		if len(copyDirs(first)) > 0 && len(copyDirs(mirror)) > 0 {
			return errors.New("both earlier hosts have a copy")
		}
		return nil
	})
	r.checkClosedAndEqual(third, r.awaitCopy())
	c.Must("vm", "delete", "-y", "roamer")
	c.Must("network", "delete", "lan")
}

// awaitEchoes waits for further echoes on the connection of a client.
func (r *roamer) awaitEchoes(client *talker) {
	r.t.Helper()
	before := client.echoed.Load()
	r.Eventually(60*time.Second, "more echoes", func() error {
		select {
		case err := <-client.err:
			r.t.Fatalf("the connection has ended: %v", err)
		default:
		}
		if echoed := client.echoed.Load() - before; echoed < 5 {
			return fmt.Errorf("%d echoes", echoed)
		}
		return nil
	})
	r.t.Logf("the connection continues, after at most %s without an echo", time.Duration(client.gap.Swap(0)).Round(time.Millisecond))
}

// A host loses its network at each state of a move, for longer than its lease. The guest never counts on two hosts, and
// its disk has each number that it has printed.
func TestCloudHypervisorMoveIsCutAtEachState(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	c, create := startVMMCluster(t, fakevmm.CloudHypervisor, withNamespaces(t), restartLease)
	c.Must(create("--network", "none", "--copies", "2")...)
	r := watchRoamer(c)

	for _, side := range []string{"target", "source"} {
		for _, state := range []string{"PREPARING", "SENDING", "HANDED_OVER", "SWITCHED"} {
			if !t.Run(side+" at "+state, func(t *testing.T) {
				c.t = t
				r.cutMove(side == "source", logv1.MigrationState(logv1.MigrationState_value["MIGRATION_STATE_"+state]))
			}) {
				return
			}
		}
	}
	c.t = t
}

// cutMove begins a move to the mirror, and isolates one of its hosts from a state on, until the move has ended.
func (r *roamer) cutMove(cutsSource bool, at logv1.MigrationState) {
	target := r.awaitCopy()
	victim := target
	if cutsSource {
		victim = r.HostOf("roamer")
	}
	others := r.withoutNode(victim)
	others.t = r.t

	r.Eventually(120*time.Second, "a move begins", func() error {
		_, err := r.Client().API.VM.MigrateVM(testContext(r.t), &blixardv1.MigrateVMRequest{Name: "roamer", Node: target.Name})
		return err
	})
	vm, host := others.VM("roamer")
	for end := time.Now().Add(2 * time.Minute); vm.GetMigration().GetState() < at && time.Now().Before(end); {
		vm, _ = others.VM("roamer")
	}
	heal := r.Isolate(r.indexOf(victim), true, true)
	r.t.Logf("%s is cut off in %v", victim.Name, vm.GetMigration().GetState())

	others.Await("roamer", 3*time.Minute, "the move ends, and the VM runs on a host with a network", func(v *logv1.VM, node string) bool {
		vm = v
		host = node
		isDecided := v.GetMigration().GetState() > logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
		return isDecided && isRunning(v, node) && node != victim.Name
	})
	r.t.Logf("%v, on %s: %s", vm.Migration.State, host, vm.Migration.Message)
	r.awaitCounting(host)

	heal()
	r.AwaitReady()
	r.awaitCounting(host)
	r.checkGuestIsIntact()
}

// A guest under each hypervisor with a disk file continues with its data when its host is lost.
func TestCopiesSurviveTheirHostUnderEachHypervisor(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	for _, program := range []string{fakevmm.CloudHypervisor, fakevmm.Firecracker} {
		t.Run(program, func(t *testing.T) {
			c, create := startVMMCluster(t, program, restartLease)
			c.Must(create("--network", "none", "--copies", "2")...)
			r := watchRoamer(c)
			writer := c.HostOf("roamer")
			mirror := r.awaitCopy()
			r.awaitCounting(writer.Name)

			writer.Lose()
			r.awaitCounting(mirror.Name)
			r.checkGuestIsIntact()
		})
	}
}
