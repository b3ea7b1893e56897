package e2e

import (
	"os"
	"path/filepath"
	"regexp"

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
	n1.AwaitOutput("start 1", "logs", "--no-saved", "db")
	n1.Must("token", "create", "revoked-later")
	n1.Must("cluster", "backup", "last.backup")
	for _, m := range p.machines {
		m.PowerOff()
	}
	n1.CopyTo(p.On("n4"), "last.backup")
	return p.On("n4")
}

var _ = documented("restore.md", "Restores of the state", func(p *page) {
	n1 := p.startCluster(3)
	n1.Must(createTicker("web")...)
	p.Run("blixard.backup", "1 VM on 3 nodes")
	p.On("n2").PowerOff()
	p.On("n3").PowerOff()
	n1.AwaitNoQuorum("no quorum")
	n1.Fails(failure.ExitNoQuorum, nil, "--timeout", "3s", "cluster", "backup", "none.backup")
	p.Run("--stale", "1 VM on 3 nodes")
	for _, file := range []string{"blixard.backup", "last.backup"} {
		f := orPanic(os.Open(filepath.Join(n1.home, file)))
		orPanic(backupfile.VerifyCluster(f))
		f.Close()
	}
})

var _ = documented("restore.md", "Restore", func(p *page) {
	n4 := p.loseCluster()
	_, command := p.Take("restore last.backup")
	dialogue := n4.openScreenOf(n4.Shell(command))
	dialogue.expect("", `Restore it\?`)
	token := dialogue.expect("y\n", `revoked-later .* id (\d+)`)[1]
	dialogue.expect("revoke "+token+"\n", `is revoked`)
	p.Fill("ADDRESS", dialogue.expect("reviewed\n", `cluster rejoin (\S+)\s`)[1])
	dialogue.expectExit("quit\n", failure.ExitError)
	n4.expectOutput(`^$`, "token", "list", "-o", "name")

	p.Run("cluster rejoin")
	_, command = p.Take("cluster restore")
	dialogue = n4.openScreenOf(n4.Shell(command))
	dialogue.expect("", `n1 \(\S+\s+n3 \(`)
	dialogue.expect("of\n", `(?s)not one of the answers`)
	dialogue.expect("\noff\n", `Type 'none'`)
	dialogue.expect("none\n", `db/directory +n2 +\d+[sm] `)
	dialogue.expect("all\n", `Continue with these\?`)
	dialogue.expect("y\n", `(?s)restore is complete.*remove --lost n1`)
	dialogue.expectExit("", 0)

	n4.AwaitOutput("start 2", "logs", "--no-saved", "db")
	p.Run("remove --lost")
})

var _ = documented("restore.md", "In a script", func(p *page) {
	n4 := p.loseCluster()
	p.Fill("ADDRESS", regexp.MustCompile(`cluster rejoin (\S+)`).FindStringSubmatch(p.Run("cluster restore"))[1])
	p.Run("review-access", "revoked-later")
	p.Run("cluster rejoin")
	p.Run("confirm-off", "n1", "n3")
	p.Run("accept-disks", "db/directory")
	n4.AwaitOutput("accept-disks", "vm", "explain", "db")
	n4.AwaitOutput("accept-disks", "cluster", "status")

	p.Run("accept-disks --all", "restore is complete")
	n4.AwaitOutput("start 2", "logs", "--no-saved", "db")
})
