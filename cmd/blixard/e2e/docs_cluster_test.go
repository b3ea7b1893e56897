package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// createOn runs a command that creates a VM while all hosts except one are cordoned.
func (m *docMachine) createOn(host string, create ...string) {
	m.t.Helper()
	others := strings.Fields(strings.Replace("\n"+m.Must("node", "list", "-o", "name"), "\n"+host+"\n", "\n", 1))
	m.Must(append([]string{"node", "cordon"}, others...)...)
	m.Must(create...)
	m.Must(append([]string{"node", "uncordon"}, others...)...)
}

// AwaitRunning waits until a VM runs on a host that matches a pattern.
func (m *docMachine) AwaitRunning(vm, host string) {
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

var _ = documented("cluster.md", "When an address changes", func(p *page) {
	n1 := p.startCluster(3)
	n1.Must(createTicker("web")...)
	for i := 1; i <= 3; i++ {
		p.On(fmt.Sprint("n", i)).PowerOff()
	}
	_, printed := p.Take("serve")
	for i := 1; i <= 3; i++ {
		m := p.On(fmt.Sprint("n", i))
		m.namespace.Run("ip addr flush dev eth0; ip addr add 10.1.0.%d/24 dev eth0", i)
		serve := m.Shell("exec " + strings.Replace(printed, "--listen 10.1.0.1", fmt.Sprint("--listen 10.1.0.", i), 1))
		serve.Cancel = func() error { return serve.Process.Signal(syscall.SIGTERM) }
		orPanic(0, serve.Start())
		p.Cleanup(func() { _ = serve.Wait() }) // the end of the test has stopped it
		m.Eventually(time.Minute, "the daemon listens", m.node.Attach)
	}
	for i := 1; i <= 3; i++ {
		n1.AwaitOutput(fmt.Sprintf("10.1.0.%d:7946", i), "node", "list", "-o", "wide")
	}
	n1.Must(createTicker("later")...)
	n1.AwaitRunning("web", `n\d`)
})

var _ = documented("cluster.md", "A node has lost its database", func(p *page) {
	n1 := p.startCluster(2, "--role", "host")
	n2 := p.On("n2")
	n1.createOn("n2", createCounter("db")...)
	n1.AwaitOutput("start 1", "logs", "db")

	orPanic(0, n2.node.Attach())
	n2.node.Kill()
	orPanic(0, os.Remove(filepath.Join(n2.node.DataDir, daemon.DatabaseFile)))
	n1.AwaitReady(1)

	p.Run("remove --lost")
	p.Fill("blx2.eyJh...", n1.invite("--role", "host"))
	p.Run("cluster join")
	if running := n2.node.RunningVMs(); len(running) > 0 {
		p.Errorf("the old guests still run: %v", running)
	}

	p.Run("node confirm-off")
	n1.AwaitOutput("db", "disk", "list", "--orphaned")
	p.Run("disk list")
})

var _ = documented("cluster.md", "When a machine is lost", func(p *page) {
	n1 := p.startCluster(3)
	n1.createOn("n2", createTicker("web")...)
	n1.createOn("n1", createTicker("db")...)
	p.Run("settings set")
	p.Run("--on-lease-end kill")
	if r := p.Try("node confirm-off"); r.code != failure.ExitConflict {
		p.Error("a machine that responds was confirmed as off")
	}
	p.On("n2").PowerOff()
	n1.AwaitReady(2)
	p.Run("node confirm-off")
	n1.AwaitRunning("web", "n[13]")
	p.Run("remove --lost")

	delete(p.machines, "n2")
	p.lan.Run("ip link del port2")
	p.On("n2").Must("cluster", "join", n1.invite("--role", "host"))
	n1.AwaitReady(3)
	p.Run("remove --evict")
	p.On("n2").AwaitNoQuorum("was removed")
})
