package e2e

import (
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// ledger is testdata/ledger on three hosts.
type ledger struct {
	*database
	commits []int64 // the commits that the pod has confirmed
}

func TestPodSharesSQLiteAndSocketThroughCommandsMovesAndBackup(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	l := &ledger{database: startMachines(t, tolerantLease(), "php")}
	l.env = append(l.env, "BLIXARD_TIMEOUT=10m", "COMPOSE_FILE="+LedgerProject+"/compose.yaml")
	t.Log(l.Must("compose", "up", "-d", "--yes"), l.Must("ps", "-a"), l.Must("vm", "get", LedgerPod))
	l.commitInBoth()
	l.checkDockerCommands()

	t.Log("one container ends, is restarted and is stopped")
	l.Must("kill", "-s", "TERM", "store")
	l.awaitStarts("store", 2)
	l.Must("restart", "store")
	l.awaitStarts("store", 3)
	l.Must("compose", "stop", "store")
	l.Prints([]string{"exited"}, "inspect", "-f", "{{.State.Status}}", "store")
	l.Must("compose", "start", "store")
	l.commitInBoth()
	l.awaitStarts("front", 1)
	l.awaitStarts("migrate", 1)

	t.Log("the daemon restarts, and the pod moves live")
	l.Must("exec", "front", "touch", "/dev/shm/same-start")
	host := l.HostOf(LedgerPod)
	host.Stop()
	host.Start().Await()
	l.AwaitReady()
	l.poll("the live move", func() error { return l.Run("vm", "migrate", LedgerPod).asError() })
	l.commitInBoth()
	l.Must("exec", "front", "test", "-e", "/dev/shm/same-start")

	t.Log("the project stops and starts")
	l.Must("compose", "stop")
	l.Await(LedgerPod, bootTimeout, "is stopped", func(vm *logv1.VM, _ string) bool { return vm.Status.GetPhase() == logv1.Phase_PHASE_STOPPED })
	l.Must("compose", "start")
	l.commitInBoth()

	t.Log("the project returns from its backup")
	l.enableBackups()
	l.Must("compose", "down", "-v", "--yes")
	l.Must("backup", "restore", "ledger")
	l.commitInBoth()
	l.Prints([]string{"copied"}, "exec", "store", "cat", "/note")
	stored := " " + orPanic(AskLedger(l.dialPort, "list")) + " "
	for _, id := range l.commits {
		if !strings.Contains(stored, fmt.Sprintf(" %d ", id)) {
			t.Errorf("the commit %d is not among%s", id, stored)
		}
	}
	l.mustPrint([]string{"Nothing to change."}, "deploy", "--yes")
}

func (l *ledger) checkDockerCommands() {
	l.Prints([]string{"front\n", "store\n", "migrate\n"}, "compose", "ps", "-a", "--services")
	l.Prints([]string{"0\n"}, "wait", "migrate")
	l.Prints([]string{"7100"}, "port", "front")
	l.Prints([]string{"/ledger.php store"}, "top", "store")
	l.Prints([]string{LedgerPod}, "stats", "--no-stream", "store")
	l.Prints([]string{"| front has started", "| store has started"}, "compose", "logs")
	l.Prints([]string{"store.sock"}, "compose", "run", "--rm", "migrate", "ls", "/data")
	l.Fails(failure.ExitError, []string{"other containers"}, "rm", "-f", "store")

	note := l.t.TempDir() + "/note"
	orPanic(0, os.WriteFile(note, []byte("copied"), 0o644))
	l.Must("cp", note, "store:/note")
	l.Must("exec", "store", "test", "-e", "/note")
	l.Must("exec", "front", "test", "!", "-e", "/note")
}

func (l *ledger) dialPort(port string) (net.Conn, error) {
	return l.client.Dial("tcp", nil, net.JoinHostPort(netnstest.Address(1), port), 10*time.Second)
}

// commitInBoth commits two consecutive numbers, of which each container writes one.
func (l *ledger) commitInBoth() {
	l.t.Helper()
	l.poll("two commits", func() error {
		for range 2 {
			id := l.lastRow.Add(1)
			if err := CommitToLedger(l.dialPort, id); err != nil {
				return err
			}
			l.commits = append(l.commits, id)
		}
		return nil
	})
}

// awaitStarts waits until the log of a service has exactly the lines of some starts.
func (l *ledger) awaitStarts(service string, count int) {
	l.t.Helper()
	l.poll(fmt.Sprintf("%d starts of %s", count, service), func() error {
		if log := l.Run("logs", service); log.out != strings.Repeat(service+" has started\n", count) {
			return fmt.Errorf("the log is %v", log)
		}
		return nil
	})
}
