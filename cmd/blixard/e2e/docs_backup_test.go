package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// createCounter returns the command that creates a process VM which counts its starts in its directory.
func createCounter(name string) []string {
	return []string{"vm", "create", name, "--process", "--memory", "64", "--",
		"/bin/sh", "-c", `echo >>starts; echo "start $(wc -l <starts)"; exec sleep 1000000`}
}

// loseCluster creates three servers with the VM db on n2, and switches them off. n4 gets the file last.backup.
func (p *page) loseCluster() (n4 *docMachine) {
	n1 := p.startCluster(3)
	n1.createOn("n2", createCounter("db")...)
	n1.AwaitOutput("start 1", "logs", "db")
	n1.Must("cluster", "backup", "last.backup")
	for _, m := range p.machines {
		m.PowerOff()
	}
	n1.CopyTo(p.On("n4"), "last.backup")
	return p.On("n4")
}

var _ = documented("backup.md", "Back up and restore a cluster", func(p *page) {
	n1 := p.startCluster(3)
	n1.Must(createTicker("web")...)
	p.Run("blixard.backup", "1 VM on 3 nodes")
	p.On("n2").PowerOff()
	p.On("n3").PowerOff()
	n1.AwaitOutput("no quorum", "cluster", "status")
	n1.Fails(failure.ExitNoQuorum, nil, "--timeout", "3s", "cluster", "backup", "none.backup")
	p.Run("--stale", "1 VM on 3 nodes")
	for _, file := range []string{"blixard.backup", "last.backup"} {
		f := orPanic(os.Open(filepath.Join(n1.home, file)))
		orPanic(backupfile.VerifyCluster(f))
		f.Close()
	}
})

var _ = documented("backup.md", "Restore", func(p *page) {
	n4 := p.loseCluster()
	p.Fill("ADDRESS", regexp.MustCompile(`cluster rejoin (\S+)`).FindStringSubmatch(p.Run("cluster restore"))[1])
	p.Run("cluster rejoin")
	n4.awaitReport("n2")
	p.Run("remove --lost")
	if nodes := strings.Fields(n4.Must("node", "list", "-o", "name")); strings.Contains(" "+strings.Join(nodes, " ")+" ", " n1 ") {
		p.Errorf("the nodes are %v", nodes)
	}
})

var _ = documented("backup.md", "When the VMs start", func(p *page) {
	n4 := p.loseCluster()
	n4.Must("cluster", "restore", "-y", "last.backup")
	p.On("n2").Must("cluster", "rejoin", n4.address)
	n4.AwaitOutput("confirm-off", "vm", "explain", "db")
	n4.awaitReport("n2")
	p.at = "n4"
	p.Run("confirm-off", "n1", "n3")
	n4.AwaitRunning("db", "n2")
	n4.AwaitOutput("start 2", "logs", "db")
})

// awaitReport waits until 'cluster confirm-off' lists the hosts as responding.
func (m *docMachine) awaitReport(hosts ...string) {
	m.t.Helper()
	m.Eventually(bootTimeout, "the hosts respond", func() error {
		r := m.Run("cluster", "confirm-off")
		_, responding, _ := strings.Cut(r.err, "need not be off")
		for _, host := range hosts {
			if !strings.Contains(responding, host) {
				return &failure.Failure{What: r.String()}
			}
		}
		return nil
	})
}
