package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// createOn runs a command that creates a VM while all hosts except one are cordoned.
func (m *testbedMachine) createOn(host string, create ...string) {
	m.t.Helper()
	others := strings.Fields(strings.Replace("\n"+m.Must("node", "list", "-o", "name"), "\n"+host+"\n", "\n", 1))
	m.Must(append([]string{"node", "cordon"}, others...)...)
	m.Must(create...)
	m.Must(append([]string{"node", "uncordon"}, others...)...)
}

// AwaitRunning waits until a VM runs on a host that matches a pattern.
func (m *testbedMachine) AwaitRunning(vm, host string) {
	m.t.Helper()
	m.Eventually(3*time.Minute, vm+" runs on "+host, func() error {
		row := regexp.MustCompile(`(?m)^` + vm + `\s.*$`).FindString(m.Run("vm", "list", "-o", "wide").out)
		if !strings.Contains(row, "Running") || !regexp.MustCompile(`\s`+host+`(\s|$)`).MatchString(row) {
			time.Sleep(300 * time.Millisecond)
			return fmt.Errorf("%s\n%v", row, m.Run("vm", "explain", vm))
		}
		return nil
	})
}

func TestServersContinueAtNewAddresses(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(3)
	n1.Must(createTicker("web")...)
	for i := 1; i <= 3; i++ {
		bed.On(fmt.Sprint("n", i)).PowerOff()
	}
	const servers = "10.1.0.1:7946,10.1.0.2:7946,10.1.0.3:7946"
	for i := 1; i <= 3; i++ {
		m := bed.On(fmt.Sprint("n", i))
		m.namespace.Run("ip addr flush dev eth0; ip addr add 10.1.0.%d/24 dev eth0", i)
		serve := m.Shell(fmt.Sprintf("exec blixard serve --listen 10.1.0.%d:7946 --moved --moved-servers %s", i, servers))
		serve.Cancel = func() error { return serve.Process.Signal(syscall.SIGTERM) }
		orPanic(0, serve.Start())
		t.Cleanup(func() { _ = serve.Wait() }) // the end of the test has stopped it
		m.Eventually(time.Minute, "the daemon listens", m.node.Attach)
	}
	for i := 1; i <= 3; i++ {
		n1.AwaitOutput(fmt.Sprintf("10.1.0.%d:7946", i), "node", "list", "-o", "wide")
	}
	n1.Must(createTicker("later")...)
	n1.AwaitRunning("web", `n\d`)
}

func TestHostWithoutDatabaseJoinsAgain(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(2, "--role", "host")
	n2 := bed.On("n2")
	n1.createOn("n2", createCounter("db")...)
	n1.AwaitOutput("start 1", "logs", "db")

	orPanic(0, n2.node.Attach())
	n2.node.Kill()
	orPanic(0, os.Remove(filepath.Join(n2.node.DataDir, daemon.DatabaseFile)))
	n1.AwaitReady(1)

	n1.MustType("blixard node remove --lost n2")
	invite := n1.invite("--role", "host")
	n2.MustType("blixard cluster join " + invite)
	if running := n2.node.RunningVMs(); len(running) > 0 {
		t.Errorf("the old guests still run: %v", running)
	}

	n1.MustType("blixard node confirm-off n2-lost")
	n1.AwaitOutput("db", "disk", "list", "--orphaned")
	n1.MustType("blixard disk list --orphaned")
}

func TestLostMachineIsConfirmedOffAndRemoved(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	bed := newTestbed(t)
	n1 := bed.startCluster(3)
	n1.createOn("n2", createTicker("web")...)
	n1.createOn("n1", createTicker("db")...)
	n1.MustType("blixard cluster settings update --lease 15s")
	n1.MustType("blixard vm update db --on-lease-end kill")
	if r := n1.Type("blixard node confirm-off n2"); r.code != failure.ExitConflict {
		t.Error("a machine that responds was confirmed as off")
	}
	bed.On("n2").PowerOff()
	n1.AwaitReady(2)
	n1.MustType("blixard node confirm-off n2")
	n1.AwaitRunning("web", "n[13]")
	n1.MustType("blixard node remove --lost n2")

	delete(bed.machines, "n2")
	bed.lan.Run("ip link del port2")
	bed.On("n2").Must("cluster", "join", n1.invite("--role", "host"))
	n1.AwaitReady(3)
	n1.MustType("blixard node remove --evict n2")
	bed.On("n2").AwaitNoQuorum("was removed")
}
