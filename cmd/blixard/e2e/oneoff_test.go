package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestOneOffDoesNotRunAgainAfterPowerCut(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a daemon another boot id")
	}
	t.Parallel()
	c := upForImages(t, 1)
	const image = "debian:12"
	c.importImage(image)

	const pay = "echo paid >>/ledger/book && sync && touch /dev/shm/synced && exec sleep infinity"
	r := c.Run("run", "-d", "--name", "job", "-m", "64m", "--size", "64m", "-v", "ledger:/ledger", image, "sh", "-c", pay)
	if r.code != 0 || !strings.Contains(r.err, "job ends, and does not start again by itself") {
		t.Fatal(r)
	}
	port := fmt.Sprintf("127.0.0.1:%d:80", freePort(t))
	c.Must("run", "-d", "--name", "web", "-m", "64m", "--size", "64m", "-p", port, image, "sleep", "infinity")

	const readAfterPayment = "until test -e /dev/shm/synced; do sleep 0.1; done; cat /ledger/book"
	c.expectOutput(`^paid\n$`, "exec", "job", "sh", "-c", readAfterPayment)

	host := c.Node(1)
	host.Lose()
	host.startWithNewBootID()
	c.AwaitReady()

	t.Log("the VM with a port returns, and the one-off ends")
	c.Await("web", bootTimeout, "runs again", func(vm *logv1.VM, node string) bool {
		return isRunning(vm, node) && vm.Status.Attempt == 2
	})
	c.Await("job", bootTimeout, "has ended as interrupted", func(vm *logv1.VM, _ string) bool {
		return record.HasFinished(vm) && vocab.ReasonOf(vm.Status) == vocab.Interrupted
	})
	c.expectOutput(`job .*Exited \(137\)`, "ps", "-a")
	c.expectOutput(`^paid\n$`, "run", "--rm", "-m", "64m", "--size", "64m", "-v", "ledger:/ledger:ro", image, "cat", "/ledger/book")

	t.Log("its user can run it again")
	c.Must("start", "job")
	c.expectOutput(`^paid\npaid\n$`, "exec", "job", "sh", "-c", readAfterPayment)
}

// ledgerOfBoots is a file to which a one-off appends a line at each boot.
type ledgerOfBoots struct {
	c    *Cluster
	path string
}

// createPayingOneOff creates the process VM job, and waits for its first line.
func createPayingOneOff(t *testing.T, c *Cluster) ledgerOfBoots {
	dir := t.TempDir()
	openDir(t, dir)
	book := ledgerOfBoots{c, dir + "/book"}
	orPanic(0, os.Chmod(dir, 0o777))

	c.Must("vm", "create", "job", "--set", "restart_policy=never", "--set", "one_off=true",
		"--process", "--", "/bin/sh", "-c", `echo paid >>"$0"; exec sleep 1000`, book.path)
	book.await(1)
	return book
}

func (l ledgerOfBoots) await(boots int) {
	l.c.t.Helper()
	l.c.Eventually(bootTimeout, fmt.Sprint(boots, " boots"), func() error {
		if text, _ := os.ReadFile(l.path); string(text) != strings.Repeat("paid\n", boots) {
			return fmt.Errorf("the book has %q", text)
		}
		return nil
	})
}

func TestOneOffDoesNotRunAgainWithoutItsRecord(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a daemon another boot id")
	}
	t.Parallel()
	c := startCluster(t, 1)
	book := createPayingOneOff(t, c)
	c.Prints([]string{"One-off: "}, "vm", "get", "job")
	host := c.Node(1)
	damageRecord := func() { putFile(t, orPanic(filepath.Glob(host.DataDir + "/host/vms/*/instance.json"))[0], "{") }

	t.Log("the program continues after a restart of the daemon")
	host.Kill()
	damageRecord()
	host.Start().Await()
	c.AwaitReady()
	c.Must("vm", "create", "later", "--process", "--", "/bin/sleep", "1000")
	c.Must("vm", "delete", "-y", "later")
	c.Await("job", bootTimeout, "still runs", func(vm *logv1.VM, node string) bool { return isRunning(vm, node) && vm.Status.Attempt == 1 })

	t.Log("the run ends after a power cut")
	host.Lose()
	damageRecord()
	host.startWithNewBootID()
	c.AwaitReady()
	c.Await("job", bootTimeout, "has ended as interrupted", func(vm *logv1.VM, _ string) bool {
		return record.HasFinished(vm) && vocab.ReasonOf(vm.Status) == vocab.Interrupted
	})
	c.Prints([]string{"has lost its record"}, "vm", "get", "job")
	book.await(1)

	c.Must("vm", "start", "job")
	book.await(2)
}

func TestNodeStopLeavesOneOffStopped(t *testing.T) {
	t.Parallel()
	l := newLocal(t).allowProcesses()
	l.Must("vm", "create", "web", "--process", "--", "/bin/sleep", "1000")
	book := createPayingOneOff(t, l.Cluster)
	l.Must("node", "stop")

	l.Must("vm", "create", "other", "--process", "--", "/bin/sleep", "1000")
	l.awaitOutput(`web .*Running`, "vm", "list")
	l.expectOutput(`job .*Stopped`, "vm", "list")
	book.await(1)
}

func TestUnshareLeavesOneOffStopped(t *testing.T) {
	t.Parallel()
	dir := newWorkDir(t) + "/ledger"
	putFile(t, dir+"/book", "")
	c := upForImages(t, 1)
	c.env = append(c.env, "BLIXARD_SERVER="+c.Node(1).Socket(), "BLIXARD_TOKEN=")
	c.Must("image", "load", "-i", smallImage("1").writeLayout(t), "--name", "small")
	c.Must("run", "-d", "--name", "job", "-m", "64m", "-v", dir+":/ledger", "small", "sh", "-c", "echo paid >>/ledger/book; exec /serve")
	ledgerOfBoots{c, dir + "/book"}.await(1)

	c.Must("vm", "unshare", "job")
	c.expectOutput(`job .*Stopped`, "vm", "list")
}

// startWithNewBootID starts the daemon as after a reboot. With the old boot id, it would take its VMs for killed ones.
func (n *Node) startWithNewBootID() {
	n.t.Helper()
	bootID := filepath.Join(n.t.TempDir(), "boot_id")
	putFile(n.t, bootID, string(orPanic(os.ReadFile("/proc/sys/kernel/random/uuid"))))
	n.Wrapper = append(n.Wrapper, "unshare", "--mount", "sh", "-ec", `mount --bind "$0" /proc/sys/kernel/random/boot_id; exec "$@"`, bootID)
	n.Start().Await()
}
