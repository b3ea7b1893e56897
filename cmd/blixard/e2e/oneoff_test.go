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

// startWithNewBootID starts the daemon as after a reboot. With the old boot id, it would take its VMs for killed ones.
func (n *Node) startWithNewBootID() {
	n.t.Helper()
	bootID := filepath.Join(n.t.TempDir(), "boot_id")
	putFile(n.t, bootID, string(orPanic(os.ReadFile("/proc/sys/kernel/random/uuid"))))
	n.Wrapper = append(n.Wrapper, "unshare", "--mount", "sh", "-ec", `mount --bind "$0" /proc/sys/kernel/random/boot_id; exec "$@"`, bootID)
	n.Start().Await()
}
